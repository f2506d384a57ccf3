// Stores this node's record of each volume that belongs to a volume group.

import { equal } from '../../../core/base/equal.ts'
import type { NodeId } from '../../../core/base/id.ts'
import {
  type AsideTarget,
  nextRecord,
  type VolumeRecord,
} from '../../../core/machine/volume/order-steps.ts'
import { setAsideCauses } from '../../../core/object/volume/destruction.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import {
  count,
  flag,
  id,
  oneOf,
  optional,
  readFields,
  struct,
  text,
} from '../../../net/wire/check.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'

const remedy = 'the volumes on this node keep their data, but its copies of volumes cannot be used'

const readRecord = struct<VolumeRecord>('record', {
  groupId: id,
  epoch: count(),
  state: oneOf('writing', 'flushed', 'partial', 'complete', 'sealed'),
  peerId: optional(id<NodeId>),
  hadFiles: optional(flag),
  isOriginal: optional(flag),
  wasPrimary: optional(flag),
  aside: optional(
    struct<AsideTarget>('aside', { suffix: text(64), cause: oneOf(...setAsideCauses) }),
  ),
})

export class VolumeRecords {
  readonly #files: DurableFiles
  readonly #path: string
  readonly #mutex = createSemaphore(1)
  #records: ReadonlyMap<string, VolumeRecord>

  constructor(files: DurableFiles, path: string) {
    const found = files.read(path, { parse, remedy })
    this.#files = files
    this.#path = path
    this.#records = found.type === 'value' ? found.value : new Map()
  }

  /** The records by volume name. A change appears here only after it is durable. */
  get all(): ReadonlyMap<string, VolumeRecord> {
    return this.#records
  }

  /** Replaces or deletes the records of the volumes. Throws `disk-full`. */
  save(
    names: readonly string[],
    record: VolumeRecord | undefined,
    signal: AbortSignal,
  ): Promise<void> {
    return this.#mutex.run(async () => {
      const next = new Map(this.#records)
      for (const name of names) {
        if (record === undefined) next.delete(name)
        else next.set(name, nextRecord(next.get(name), record))
      }
      if (names.every((name) => equal(this.#records.get(name), next.get(name)))) return
      if (next.size === 0) await this.#files.remove(this.#path)
      else await this.#files.write(this.#path, JSON.stringify(Object.fromEntries(next)))
      this.#records = next
    }, signal)
  }
}

function parse(json: string): ReadonlyMap<string, VolumeRecord> {
  const entries = Object.entries(readFields(JSON.parse(json), 'records'))
  return new Map(entries.map(([name, record]) => [name, readRecord(record)]))
}
