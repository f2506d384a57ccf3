// Delays the deletions of a worker, so that a lost machine cannot immediately destroy its own backups.
//
//   REPOSITORY/data/3f/3f2a… --removal--> REPOSITORY/deleted/2026-03-01.data.3f.3f2a… --a week--> gone
//                            <--loss of the node--
//
// Restic and Skep ignore `deleted/`, so the repository looks as it would after an ordinary deletion. A file is
// named by its hash, so putting it back never replaces other contents. A snapshot is deleted no later than the
// index files and packs that it needs. Files therefore expire in that order, and return in the opposite order.
// A node whose deletions are final puts the files back before it prunes, because they may need the data that it deletes.

import { dayMs, formatTime } from '../../../core/base/time.ts'
import type { DirectStore } from '../contracts.ts'
import { ignoreAbsent } from './store-files.ts'

/** A box is usually missed within a few days. The store holds the retention's garbage for this long. */
const keptMs = 7 * dayMs
const directories = ['snapshots', 'index', 'data']

export async function setAside(
  store: DirectStore,
  repository: string,
  name: string,
  nowMs: number,
): Promise<void> {
  const kept = `deleted/${dayOf(nowMs)}.${name.replaceAll('/', '.')}`
  await store.move(`${repository}/${name}`, `${repository}/${kept}`).catch(ignoreAbsent)
}

export async function expireDeleted(
  store: DirectStore,
  repository: string,
  nowMs: number,
): Promise<void> {
  for (const { path, day } of await listDeleted(store, repository)) {
    if (day < dayOf(nowMs - keptMs)) await store.remove(path)
  }
}

export async function putBackDeleted(store: DirectStore, repository: string): Promise<void> {
  for (const { path, parts } of (await listDeleted(store, repository)).reverse())
    await store.move(path, [repository, ...parts].join('/')).catch(ignoreAbsent)
}

/** Lists the snapshots first, and the packs last. */
async function listDeleted(
  store: DirectStore,
  repository: string,
): Promise<{ readonly path: string; readonly day: string; readonly parts: readonly string[] }[]> {
  const files = (await store.list(`${repository}/deleted`)).map(({ name: path }) => {
    const [day = '', ...parts] = path.slice(path.lastIndexOf('/') + 1).split('.')
    return { path, day, parts }
  })
  return directories.flatMap((each) => files.filter(({ parts }) => parts[0] === each))
}

function dayOf(ms: number): string {
  return formatTime(ms).slice(0, 'YYYY-MM-DD'.length)
}
