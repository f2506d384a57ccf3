// The faults that take a service's data away, and the repairs that `agent status` offers for them.

import type { Machine } from '../machine.ts'
import { pick } from '../site.ts'
import type { RoundContext } from './context.ts'
import { fitNewDisk } from './install.ts'
import {
  awaitCopy,
  awaitScheduledBackup,
  backUp,
  expireLocks,
  readDisk,
  readLatest,
  restore,
} from './saved-data.ts'
import type { Shop } from './shop.ts'
import { requireRows, type Store } from './stores.ts'

/** The database's node boots once without its data disk. No row may be lost. */
export async function unplugDisk({ shop }: RoundContext): Promise<void> {
  const { diskWorker } = shop
  const disks = [...diskWorker.dataDisks]
  await bootWithoutDisk(shop)
  await diskWorker.shutDown()
  for (const [path, image] of disks) diskWorker.dataDisks.set(path, image)
  await diskWorker.boot()
}

/** The data disk never returns. The operator starts from the copy, and fits a new disk. */
export async function killDisk({ shop }: RoundContext): Promise<void> {
  const { db, diskWorker } = shop
  await bootWithoutDisk(shop)
  db.rewind(db.copied)
  await shop.run('volume', 'mv', '--force', db.volume, shop.otherWorker(diskWorker).name)
  await shop.awaitWrites()
  await backUp(shop, db)
  await diskWorker.shutDown()
  await fitNewDisk(shop)
  await diskWorker.boot()
  await shop.awaitWrites()
  await shop.awaitProblem(/volume accept/)
  await shop.run('volume', 'accept', '--node', diskWorker.name, db.volume)
}

async function bootWithoutDisk(shop: Shop): Promise<void> {
  const { db, diskWorker } = shop
  await shop.move(db, diskWorker)
  await awaitCopy(shop, db, db.copied)
  shop.site.say(`  ${diskWorker.name} boots without its data disk`)
  await diskWorker.cutPower()
  expireLocks(shop, db)
  diskWorker.dataDisks.clear()
  await diskWorker.boot()
  await requireWaiting(shop, db, diskWorker)
}

/** Another directory takes the place of a volume's directory, and the node reboots. */
export async function replaceDirectory(
  { shop, choice }: RoundContext,
  remedy: 'restore' | 'accept',
): Promise<void> {
  const store = pick([shop.db, shop.uploads], choice)
  // A mount point cannot be replaced.
  const victim = shop.otherWorker(shop.diskWorker)
  await shop.move(store, victim)
  await awaitCopy(shop, store, store.copied)
  const path = victim.directoryOf(store.volume)
  shop.site.say(`  ${path} is replaced on ${victim.name}`)
  await victim.shell('mv "$1" /var/lib/replaced; mkdir "$1"', path)
  // These files have a similar size, so only their identity shows that they are other data.
  if (store !== shop.db)
    await victim.shell('cp /var/lib/replaced/* "$1"; echo 0 >"$1/numbers"', path)
  await victim.shutDown()
  await victim.boot()
  await victim.shell('rm -r /var/lib/replaced')
  await requireWaiting(shop, store, victim)
  if (remedy === 'restore') await restore(shop, store)
  else {
    store.rewind(new Set())
    await shop.run('volume', 'accept', store.volume)
    await shop.awaitWrites([store])
    await awaitScheduledBackup(shop, store)
    await backUp(shop, store)
  }
  await requireKeptCopy(shop, store, shop.diskWorker)
}

/** A program deletes its own files, and the operator notices it only after the next backup. */
export async function wipeData({ shop }: RoundContext): Promise<void> {
  const { uploads } = shop
  const exec = ['exec', `${uploads.service}.1`, 'sh', '-c']
  await shop.run(...exec, 'head -c 2000000 /dev/urandom >/data/photo')
  await shop.awaitWrites([uploads])
  await backUp(shop, uploads)
  await awaitCopy(shop, uploads)
  await shop.run(...exec, 'rm /data/photo /data/numbers')
  uploads.rewind(new Set())
  await awaitScheduledBackup(shop, uploads)
  await requireKeptCopy(shop, uploads, shop.otherWorker(await shop.primaryOf(uploads)))
  await shop.awaitProblem(/shr[aiu]nk/)
  await restore(shop, uploads)
}

/** A node returns with outdated data and a missed backup, after a restore on another node. */
export async function loseNode({ shop }: RoundContext): Promise<void> {
  const { notes } = shop
  const victim = await shop.primaryOf(notes)
  const rows = new Set(notes.rows)
  await victim.cutPower()
  expireLocks(shop, notes)
  await shop.awaitProblem(new RegExp(`${victim.name} .*down`))
  await restore(shop, notes, '--node', shop.otherWorker(victim).name)
  await awaitScheduledBackup(shop, notes)
  shop.site.say(`  ${victim.name} returns`)
  await victim.boot()
  await shop.awaitWrites()
  requireRows('the latest backup', await readLatest(shop, notes), notes.lastBackup.rows)
  const { Name } = await shop.until(`old data on ${victim.name}`, async () =>
    (await shop.volumes()).find(
      ({ Name, Node, Role }) =>
        Role === 'set-aside' && Name.startsWith(notes.volume) && Node.Hostname === victim.name,
    ),
  )
  requireRows(`${Name} on ${victim.name}`, await readDisk(shop, notes, victim, Name), rows)
}

/** Requires that the task waits, and that the status lists the remedies with the safest one first. */
async function requireWaiting(shop: Shop, store: Store, primary: Machine): Promise<void> {
  // Accepting other files deletes nothing, but accepting an empty directory gives up the data.
  const remedies =
    /volume accept[^\n]*deletes nothing.*volume mv --force.*volume restore|volume mv --force.*volume restore.*volume accept/s
  const outcome = await shop.until(`advice for ${store.volume}`, async () => {
    if (await store.read().catch(() => false)) return 'started'
    const { text } = await shop.status()
    if (!remedies.test(text)) throw new Error(text)
    return 'waiting'
  })
  if (outcome === 'waiting') return await shop.awaitProblem(remedies)
  shop.site.problems.add(`${store.service} started without its data.`)
  // The round has failed. It continues only to show the consequences.
  store.rewind(new Set())
  await awaitScheduledBackup(shop, store)
  await requireKeptCopy(shop, store, shop.otherWorker(primary))
  throw new Error(`The status was: ${(await shop.status()).text}`)
}

/** Lets the copy follow the new data, and requires that its earlier rows were set aside. */
async function requireKeptCopy(shop: Shop, store: Store, holder: Machine): Promise<void> {
  const { copied, volume } = store
  await shop.awaitWrites([store])
  await awaitCopy(shop, store)
  await shop.until(`set-aside copy of ${volume} on ${holder.name}`, async () => {
    for (const { Name, Node, Role } of await shop.volumes()) {
      if (Role !== 'set-aside' || Node.Hostname !== holder.name || !Name.startsWith(volume))
        continue
      requireRows(Name, await readDisk(shop, store, holder, Name), copied)
      return true
    }
    throw new Error(`the copy with ${copied.size} rows was overwritten`)
  })
  shop.report.copiesRead += 1
}
