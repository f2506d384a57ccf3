// Backs up a directory twice, and then prunes, lists, dumps and restores it. Tests start this program
// with a small heap. Its arguments are the root of a site, the password, and optionally a snapshot
// that is only restored. It prints the results as JSON.

import { mkdtempSync } from 'node:fs'
import { systemClock } from '../../../../agent/base/clock.ts'
import { backUp } from '../../../../agent/volume/restic/backup.ts'
import { dump, listEntries, restore } from '../../../../agent/volume/restic/restore.ts'
import { openDirectoryStore } from '../../../../agent/volume/stores/directory-store.ts'
import { expire, keepNothing, origin } from './support.ts'

const [root, password, givenId] = process.argv.slice(2)
// The files must not count as recent.
const clock = Object.assign(systemClock, { nowMs: () => Date.now() + 60_000 })
const store = openDirectoryStore(root, 'repository')
const access = { store, password, nodeId: 'a', hostname: 'n1', clock }
const result = { snapshotId: givenId, listedCount: 0, directory: mkdtempSync(`${root}/restored-`) }
if (givenId === undefined) {
  const sources = [{ access, origin, directory: `${root}/volume`, name: 'data' }]
  const onProgress = (progress) => Object.assign(result, progress)
  await backUp({ sources, spoolDirectory: root })
  const [{ id }] = await backUp({
    sources,
    spoolDirectory: root,
    onProgress,
    paused: async (work) => work(),
  })
  result.snapshotId = id
  await expire({ access, keep: { ...keepNothing, last: 1 } })
  const count = async (entries) => {
    result.listedCount += entries.length
  }
  await listEntries({ access, snapshotId: id, write: count })
  await dump({ access, snapshotId: id, write: () => undefined })
}
await restore({ access, snapshotId: result.snapshotId, directory: result.directory })
process.stdout.write(JSON.stringify(result))
