// Tests the column PROTECTION of `volume ls` by reading the copy or the backup that it promises.

import { setTimeout as sleep } from 'node:timers/promises'
import { reasonOf } from '../../../core/base/error.ts'
import { readDisk, readLatest } from './saved-data.ts'
import type { Shop } from './shop.ts'
import { requireRows, type Store } from './stores.ts'

const sampleMs = 300

/** Returns the protections that `volume ls` shows. Releases before 0.3.0 have no such column. */
export async function shownProtections(
  shop: Shop,
  { volume }: Store,
): Promise<readonly string[] | undefined> {
  const primary = (await shop.volumes()).find(
    ({ Name, Role }) => Name === volume && Role === 'primary',
  )
  if (primary === undefined) throw new Error(`"volume ls" shows no primary of ${volume}`)
  return primary.Protection
}

/** Throws unless each shown protection has the rows that had reached it. Both workers must be on. */
export async function requireUsable(shop: Shop, store: Store): Promise<void> {
  for (const protection of (await shownProtections(shop, store)) ?? []) {
    const what = `the ${protection} of ${store.volume} that "volume ls" shows`
    if (protection === 'copy') {
      const holder = shop.otherWorker(await shop.primaryOf(store))
      // A round can change the files while the test reads them.
      const rows = await shop.until(`files of ${what}`, () => readDisk(shop, store, holder))
      requireRows(what, rows, store.copied)
    } else {
      const rows = await readLatest(shop, store).catch((error: unknown) => {
        throw new Error(`${what} cannot be restored: ${reasonOf(error)}`)
      })
      requireRows(what, rows, store.lastBackup.rows)
    }
  }
}

/** Requires that the database has a copy and a backup throughout `act`, and reads both afterwards. */
export async function whileProtected(shop: Shop, act: () => Promise<unknown>): Promise<void> {
  const complete = 'copy, backup'
  const read = async (): Promise<string> =>
    (await shownProtections(shop, shop.db))?.join(', ') || 'none'
  await shop.until('protection of the database', async () => (await read()) === complete)
  const acted = act().then(() => true)
  acted.catch(() => undefined)
  do {
    const shown = await read()
    if (shown !== complete)
      shop.site.problems.add(`A planned change reduced the database's protection to "${shown}".`)
  } while (!(await Promise.race([acted, sleep(sampleMs, false)])))
  await requireUsable(shop, shop.db)
}
