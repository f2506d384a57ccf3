// Volume disk: the named volumes of a node of the small cluster, on disks that may not be mounted. As engines do,
// it makes an empty one where there is none; and as the agent does, it remembers which there were.

import type { ListedVolumes } from '../../../../core/machine/worker.ts'

/** Slot -> what it wrote last. */
export type VolumeContent = Map<string, number>

/** All volumes are made at different times, on whatever node. */
let births = 0

export class VolumeDisk {
  /** Volumes that somebody has made here with a server of the network behind them. */
  readonly remote = new Set<string>()
  readonly #mounted = new Map<string, VolumeContent>()
  /** What is made in the empty folders on which disks would be mounted. */
  readonly #below = new Map<string, VolumeContent>()
  readonly #births = new Map<VolumeContent, number>()
  /** True for a volume whose disk is not mounted. */
  #isAway: (name: string) => boolean = () => false
  /** On the disk that the machine starts from. */
  readonly #known = new Set<string>()

  mountAll(): void {
    this.#isAway = () => false
  }

  /** All disks, or that of this one volume. */
  unmount(name?: string): void {
    this.#isAway = (each) => name === undefined || name === each
  }

  /** True if that has made a volume. */
  make(names: readonly string[]): boolean {
    const made = names.filter((name) => this.content(name) === undefined)
    for (const name of made) {
      const content: VolumeContent = new Map()
      this.#directories(name).set(name, content)
      this.#births.set(content, ++births)
      this.#known.add(name)
    }
    return made.length > 0
  }

  content(name: string): VolumeContent | undefined {
    return this.#directories(name).get(name)
  }

  #directories(name: string): Map<string, VolumeContent> {
    return this.#isAway(name) ? this.#below : this.#mounted
  }

  /** By a person, on this node. */
  remove(name: string): void {
    this.#directories(name).delete(name)
    this.#known.delete(name)
  }

  listed(): ListedVolumes {
    const known = [...this.#known].filter((name) => !this.remote.has(name))
    const names = known.filter((name) => this.content(name) !== undefined)
    const missing = known.filter((name) => this.content(name) === undefined)
    const present = names.map((name) => {
      return { name, createdAtMs: this.#births.get(this.content(name) ?? new Map()) ?? 0 }
    })
    return { names, present, missing, remote: [...this.remote] }
  }
}
