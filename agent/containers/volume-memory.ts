// Reads the file in which the volume keeper records this node's volumes.
//
// A released agent drops the key `data` when it rewrites the file, and records host directories in a
// file of its own. The directories that such an agent has recorded are therefore the newer ones.

import { dirname, join } from 'node:path'
import { list, number, record, text } from '../../core/base/loose-json.ts'
import type { DataRecord, DirectoryMark, UndoFacts } from '../../core/object/volume/data-record.ts'
import { count, flag, oneOf, optional, struct } from '../../net/wire/check.ts'
import {
  dataFields,
  dataName,
  readDataIdentity,
  readSelectedPaths,
} from '../../net/wire/data-messages.ts'
import type { DurableFiles } from '../storage/durable-files.ts'
import type { KnownVolume } from './volume-directory.ts'

/** The path of the file in the state directory. */
export const volumeMemoryFile = 'worker/volumes.json'

export interface VolumeMemory {
  readonly path: string
  readonly files: DurableFiles
  /** The file on a tmpfs that lists the frozen containers. */
  readonly frozenPath?: string
}

interface Remembered {
  readonly known: readonly (readonly [string, KnownVolume])[]
  readonly givenUp: readonly string[]
  readonly data: Map<string, DataRecord>
  /** The file of a released agent, which must be removed once `data` has been saved. */
  readonly importedPath?: string
}

const remedy = 'a missing volume may now be recreated empty; check that all disks are mounted'

const readDataRecord = struct<DataRecord>('data', {
  ...dataFields,
  mark: optional(
    struct<DirectoryMark>('mark', {
      directoryId: dataName,
      diskId: optional(dataName),
      fileSystem: optional(dataName),
      mountPoint: optional(dataName),
    }),
  ),
  hadFiles: flag,
  protection: optional(oneOf('copies', 'backups')),
  isNew: optional(flag),
  ageMs: optional(count()),
  undo: optional(
    struct<UndoFacts>('undo', {
      identity: optional(readDataIdentity),
      paths: optional(readSelectedPaths),
      isSuperseded: optional(flag),
    }),
  ),
})

export function loadVolumeMemory(memory: VolumeMemory | undefined): Remembered {
  const found = memory?.files.read(memory.path, { parse, remedy })
  const own: Remembered =
    found?.type === 'value' ? found.value : { known: [], givenUp: [], data: new Map() }
  const importedPath = join(dirname(memory?.path ?? ''), 'volume-directories.json')
  const released = memory?.files.read(importedPath, {
    parse: (json) => record(JSON.parse(json)),
    remedy,
  })
  if (released?.type !== 'value') return own
  for (const [name, id] of Object.entries(released.value)) {
    const { loss: _loss, ...before } = own.data.get(name) ?? {}
    own.data.set(name, { ...before, mark: { directoryId: text(id) }, hadFiles: true })
  }
  return { ...own, importedPath }
}

function parse(json: string): Remembered {
  const value = record(JSON.parse(json))
  if (value['volumes'] === undefined) throw new Error('it has no volumes')
  const known = Object.entries(record(value['volumes'])).map(([name, volume]) => {
    const { folder, folderId, rootId, hadFiles, tasks, unclaimed } = record(volume)
    const ids = { folderId: text(folderId), rootId: text(rootId), tasks: list(tasks).map(text) }
    const known = { folder: text(folder), ...ids, hadFiles: hadFiles === true }
    const createdAtMs = number(record(unclaimed)['createdAtMs'])
    return [
      name,
      unclaimed === undefined ? known : { ...known, unclaimed: { createdAtMs } },
    ] as const
  })
  const data = new Map<string, DataRecord>()
  for (const [name, each] of Object.entries(record(value['data'])))
    data.set(name, readDataRecord(each))
  for (const [name, { folderId, hadFiles }] of value['data'] === undefined ? known : []) {
    if (folderId !== '') data.set(name, { mark: { directoryId: folderId }, hadFiles })
  }
  return { known, givenUp: list(value['givenUp']).map(text), data }
}
