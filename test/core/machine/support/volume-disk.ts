// Simulates the named volumes of a node in the small cluster, on disks that can be unmounted. Like
// an engine, it creates an empty volume if the volume is missing. Like the agent, it remembers
// which volumes existed.

import type { ListedVolumes } from '../../../../core/machine/worker.ts'

/** Maps each slot to the last value that it wrote. */
export type VolumeContent = Map<string, number>

/** A counter that gives each volume a different creation time across all nodes. */
let births = 0

export class VolumeDisk {
  /** The volumes on this node that are backed by a network server. */
  readonly remote = new Set<string>()
  /** The volumes with which no task may start. */
  readonly reserved = new Set<string>()
  readonly #mounted = new Map<string, VolumeContent>()
  /** The volumes that were created in the empty mount point of an unmounted disk. */
  readonly #below = new Map<string, VolumeContent>()
  readonly #births = new Map<VolumeContent, number>()
  /** Reports whether a volume's disk is unmounted. */
  #isAway: (name: string) => boolean = () => false
  /** The volumes that the agent remembers. This list is stored on the boot disk. */
  readonly #known = new Set<string>()

  mountAll(): void {
    this.#isAway = () => false
  }

  /** Unmounts the disk of one volume, or all disks if no name is given. */
  unmount(name?: string): void {
    this.#isAway = (each) => name === undefined || name === each
  }

  /** Creates the missing volumes, and returns true if there were any. */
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

  /** Removes a volume, as an operator on this node would. */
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
    const reserved = [...this.reserved].map((name) => ({ name, reason: 'it is reserved' }))
    return {
      names,
      present,
      missing,
      remote: [...this.remote],
      ...(reserved.length > 0 && { reserved }),
    }
  }
}
