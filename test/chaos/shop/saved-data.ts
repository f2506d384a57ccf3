// Makes backups, and reads the rows in backups and copies. The test looks at the target and the
// disks itself, because the agent's own lists could be wrong.

import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  utimesSync,
} from 'node:fs'
import { join } from 'node:path'
import { repositoryName } from '../../../core/object/volume/storage-labels.ts'
import { mustRun } from '../disk.ts'
import type { Machine } from '../machine.ts'
import { password } from './project.ts'
import type { Shop } from './shop.ts'
import { type Rows, requireRows, type Store } from './stores.ts'

/** Returns the short IDs of the backups in the target, and remembers them. */
export function listSnapshots(shop: Shop, store: Store): readonly string[] {
  const path = join(repositoryOf(shop, store), 'snapshots')
  const names = existsSync(path) ? readdirSync(path) : []
  const ids = names.filter((name) => /^[0-9a-f]{64}$/.test(name)).map((name) => name.slice(0, 8))
  for (const id of ids) store.snapshots.add(id)
  return ids
}

/** Lets the 30 minutes pass for which the lock of a job outlasts a power cut of the store's node. */
export function expireLocks(shop: Shop, store: Store): void {
  const path = join(repositoryOf(shop, store), 'locks')
  const earlier = new Date(Date.now() - 31 * 60_000)
  for (const name of existsSync(path) ? readdirSync(path) : [])
    utimesSync(join(path, name), earlier, earlier)
}

export async function backUp(shop: Shop, store: Store): Promise<void> {
  const rows = new Set(store.rows)
  const output = await shop.run('volume', 'backup', store.volume)
  const id = /backup ([0-9a-f]{8})/.exec(output)?.[1]
  if (id === undefined) throw new Error(`the output names no backup: ${output}`)
  store.backups.push({ id, rows })
  listSnapshots(shop, store)
  store.snapshots.add(id)
}

/** Waits for the next scheduled backup, because only such a backup is followed by the retention. */
export async function awaitScheduledBackup(shop: Shop, store: Store): Promise<void> {
  shop.site.say(`  waiting for the schedule of ${store.volume}`)
  listSnapshots(shop, store)
  const wanted = store.snapshots.size + 1
  await shop.until(`scheduled backup of ${store.volume}`, async () => {
    listSnapshots(shop, store)
    return store.snapshots.size >= wanted
  })
}

/** Restores the last requested backup in place, and backs up the result. */
export async function restore(
  shop: Shop,
  store: Store,
  ...flags: readonly string[]
): Promise<void> {
  const { id, rows } = store.lastBackup
  await shop.run('volume', 'restore', ...flags, store.volume, id)
  store.rewind(rows)
  await shop.awaitWrites([store])
  requireRows(`the restored ${store.service}`, await readService(shop, store), rows)
  shop.report.restores += 1
  await backUp(shop, store)
}

export function readService(shop: Shop, store: Store): Promise<Rows> {
  return shop.until(`response from ${store.service}`, () => store.read())
}

export async function readWithRestic(shop: Shop, store: Store, id: string): Promise<Rows> {
  const restic = ['restic', '--no-lock', '--no-cache', '--repo', repositoryOf(shop, store)]
  const rows = await readFilled(shop, store, async (path) => {
    const root = `${path}.restic`
    await mustRun('env', `RESTIC_PASSWORD=${password}`, ...restic, 'restore', id, '--target', root)
    renameSync(join(root, store.volume), path)
  })
  shop.report.restores += 1
  return rows
}

/** Reads the backup that a restore without an ID would choose. */
export async function readLatest(
  shop: Shop,
  store: Store,
  ...flags: readonly string[]
): Promise<Rows> {
  const rows = await readFilled(shop, store, async (path) => {
    await shop.run('volume', 'restore', ...flags, '--output', `${path}.tar`, store.volume)
    await mustRun('tar', '--numeric-owner', '-xf', `${path}.tar`, '-C', path)
  })
  shop.report.restores += 1
  return rows
}

export function readDisk(
  shop: Shop,
  store: Store,
  machine: Machine,
  volume = store.volume,
): Promise<Rows> {
  const from = machine.directoryOf(volume)
  return readFilled(shop, store, (path) => machine.shell('cp -a "$1/." "$2"', from, path))
}

/** Waits until the copy has the rows, by default all that have been acknowledged so far. */
export async function awaitCopy(
  shop: Shop,
  store: Store,
  rows: Rows = new Set(store.rows),
): Promise<void> {
  const holder = shop.otherWorker(await shop.primaryOf(store))
  store.copied = await shop.until(`current copy of ${store.volume}`, async () => {
    requireRows(`the copy on ${holder.name}`, await readDisk(shop, store, holder), rows)
    const all = await shop.volumes()
    const copy = all.find(({ Name, Role }) => Name === store.volume && Role === 'copy')
    return copy?.Group?.Copies[0]?.CopiedAt !== undefined && rows
  })
  shop.report.copiesRead += 1
}

async function readFilled(
  shop: Shop,
  store: Store,
  fill: (path: string) => Promise<unknown>,
): Promise<Rows> {
  const directory = mkdtempSync(join(shop.site.lab.directory, 'read-'))
  try {
    mkdirSync(join(directory, 'data'))
    await fill(join(directory, 'data'))
    return await store.readFiles(directory)
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function repositoryOf({ target }: Shop, { volume }: Store): string {
  return join(target, repositoryName(volume))
}
