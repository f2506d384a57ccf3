// Simulates the named volumes of a node in the small cluster, on disks that can be unmounted. Like
// an engine, it creates an empty volume if the volume is missing. Like the agent, it remembers
// which volumes existed.

import type { NodeId } from '../../../../core/base/id.ts'
import type { ListedVolumes } from '../../../../core/machine/worker.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import {
  checkData,
  contentOf,
  type DataRecord,
  followOrder,
  type Observation,
  reportOf,
  withoutData,
} from '../../../../core/object/volume/data-record.ts'
import type { GroupOrder } from '../../../../core/object/volume/storage-order.ts'
import { ownLabelOf } from '../../../../core/object/volume/volume.ts'

/** Maps each slot to the last value that it wrote. */
export type VolumeContent = Map<string, number>

/** A counter that gives each volume a different creation time across all nodes. */
let births = 0

export class VolumeDisk {
  /** The volumes on this node that are backed by a network server. */
  readonly remote = new Set<string>()
  /** The volumes with which no task may start. */
  readonly reserved = new Set<string>()
  /** The labels with which an operator has created a volume. */
  readonly labels = new Map<string, Labels>()
  readonly #mounted = new Map<string, VolumeContent>()
  /** The volumes that were created in the empty mount point of an unmounted disk. */
  readonly #below = new Map<string, VolumeContent>()
  readonly #births = new Map<VolumeContent, number>()
  /** Reports whether a volume's disk is unmounted. */
  #isAway: (name: string) => boolean = () => false
  /** The volumes that the agent remembers. This list is stored on the boot disk. */
  readonly #known = new Set<string>()

  /** The records of the volumes that an order has named. They are stored on the boot disk too. */
  readonly data = new Map<string, DataRecord>()
  /** Makes the node take any files for the data, which a correct agent never does. */
  isIdentityIgnored = false

  follow(orders: readonly GroupOrder[], ownId: NodeId): void {
    for (const name of new Set([...this.data.keys(), ...orders.flatMap(({ names }) => names)])) {
      const order = orders.find(({ names }) => names.includes(name))
      this.data.set(name, followOrder(this.data.get(name), { name, order, ownId }))
    }
  }

  /** Compares a volume with its record. */
  check(name: string): ReturnType<typeof contentOf> {
    const content = this.content(name)
    const directoryId = `2-${this.isIdentityIgnored ? 1 : this.#births.get(content ?? new Map())}`
    const mountPoint = this.#isAway(name) ? '/' : '/disk'
    const observed: Observation =
      content === undefined
        ? { type: 'absent', mountPoint }
        : {
            type: 'seen',
            path: '/disk',
            hasFiles: content.size > 0,
            mark: { directoryId, diskId: '', fileSystem: 'ext4', mountPoint },
          }
    const record = checkData(this.data.get(name) ?? { hadFiles: false }, observed, false)
    if (this.data.has(name)) this.data.set(name, record)
    return contentOf(record, observed)
  }

  hasLost(names: readonly string[]): boolean {
    for (const name of names) this.check(name)
    return names.some((name) => this.data.get(name)?.loss !== undefined)
  }

  /** Accepts whatever is in the place of the volume as new data. */
  accept(name: string): void {
    this.data.set(name, withoutData(this.data.get(name) ?? { hadFiles: false }))
    this.make([name])
    this.check(name)
  }

  /** Puts a new, empty directory in the place of the volume, without the agent's knowledge. */
  replace(name: string): void {
    if (this.#directories(name).delete(name)) this.make([name])
  }

  /** Returns the content of all volumes, including those that a mount hides or that are unmounted. */
  everything(): readonly VolumeContent[] {
    return [...this.#mounted.values(), ...this.#below.values()]
  }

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
    this.data.delete(name)
  }

  listed(): ListedVolumes {
    const known = [...this.#known].filter((name) => !this.remote.has(name))
    const names = known.filter((name) => this.content(name) !== undefined)
    const missing = known.filter((name) => this.content(name) === undefined)
    const present = names.map((name) => {
      const createdAtMs = this.#births.get(this.content(name) ?? new Map()) ?? 0
      return { name, createdAtMs, ...ownLabelOf(this.labels.get(name) ?? {}) }
    })
    const reserved = [...this.reserved].map((name) => ({ name, reason: 'it is reserved' }))
    for (const name of this.data.keys()) this.check(name)
    const data = [...this.data].flatMap(([name, record]) => reportOf(name, record) ?? [])
    return {
      ...(data.length > 0 && { data }),
      names,
      present,
      missing,
      remote: [...this.remote],
      ...(reserved.length > 0 && { reserved }),
    }
  }
}

/** The entry "bulk" stands for nearly all of a volume's data. */
export function weigh(content: VolumeContent | undefined): number {
  return content?.has('bulk') ? 2 ** 30 : 0
}
