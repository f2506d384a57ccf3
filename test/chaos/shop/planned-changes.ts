// The operator's planned changes to the database, and the failures that follow them at the worst
// moment. A round's choice selects the database's node, and therefore its runtime.

import { existsSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Machine } from '../machine.ts'
import { insist, pick } from '../site.ts'
import { isRunning, readTasks } from '../state.ts'
import { imageName } from '../workloads.ts'
import type { RoundContext } from './context.ts'
import { targetPath, targetText } from './project.ts'
import { requireUsable, whileProtected } from './protections.ts'
import { awaitCopy, backUp, expireLocks, readLatest, readService } from './saved-data.ts'
import type { Shop } from './shop.ts'
import { type Rows, requireRows } from './stores.ts'
import { awaitNodeState } from './witness.ts'

interface VolumeChange {
  /** The database's second volume before the change. */
  readonly before?: string
  readonly apply: (shop: Shop) => Promise<void>
}

const volumeChanges: Readonly<Record<'add' | 'rename' | 'remove' | 'job', VolumeChange>> = {
  add: { apply: (shop) => shop.deploy({ extraVolume: 'extra' }) },
  rename: { before: 'extra', apply: (shop) => shop.deploy({ extraVolume: 'extra-renamed' }) },
  remove: { before: 'extra', apply: removeExtraVolumes },
  job: { apply: runExport },
}

const failoverLabels = { 'skep.volume.failover': '15s' }
/** The clients' rows start at 1. */
const badRow = 0

/** The operator makes each change to the other volumes while all nodes are up. */
export async function changeVolumes(context: RoundContext): Promise<void> {
  const { shop } = context
  await gatherStores(context)
  for (const { apply } of Object.values(volumeChanges))
    await whileProtected(shop, () => apply(shop))
  await whileProtected(shop, () => removeExtraVolumes(shop))
}

/** The copy's node misses a change, and returns only after the primary has been lost. */
export async function changeBeforeLoss(
  context: RoundContext,
  kind: keyof typeof volumeChanges,
): Promise<void> {
  const { shop } = context
  const { before, apply } = volumeChanges[kind]
  if (before !== undefined) await shop.deploy({ extraVolume: before })
  const { primary, holder } = await gatherStores(context)
  shop.site.say(`  ${holder.name} shuts down with the copy`)
  await holder.shutDown()
  await awaitNodeState(shop, holder, 'down')
  await apply(shop)
  await cutPower(shop, primary)
  shop.db.rewind(shop.db.copied)
  await holder.boot()
  await awaitNodeState(shop, primary, 'down')
  await awaitNodeState(shop, holder, 'ready')
  await shop.run('volume', 'mv', '--force', shop.db.volume, holder.name)
  await requireDatabase(shop, 'after the start from the copy', shop.db.copied)
  await bringBack(shop, primary)
  await removeExtraVolumes(shop)
}

/** A job mounts the database's directory together with a new volume. */
async function runExport(shop: Shop): Promise<void> {
  await shop.run(
    ...['service', 'create', '--quiet', '--no-resolve-image', '--name=export'],
    ...['--mode=replicated-job', '--label=skep.volume.pin=true'],
    `--mount=type=bind,src=${shop.db.volume},dst=/data`,
    '--mount=src=shop_extra-export,dst=/export',
    ...[imageName, 'cp', '/data/PG_VERSION', '/export'],
  )
  await shop.run('service', 'rm', 'export')
}

async function removeExtraVolumes(shop: Shop): Promise<void> {
  await shop.deploy({ extraVolume: undefined })
  const extras = (await shop.volumes()).filter(
    ({ Name, Role = 'primary' }) => Name.startsWith('shop_extra') && Role === 'primary',
  )
  for (const { Name, Node } of extras) await shop.run('volume', 'rm', '--node', Node.Hostname, Name)
}

/** The copy's node is drained for a reboot, while a third node could take the copy. */
export async function drainHolder(context: RoundContext): Promise<void> {
  const { shop } = context
  const { holder } = await gatherStores(context)
  const third = pick(shop.site.machines.slice(-1), 0)
  await shop.deploy({ hasThirdDataNode: true })
  await shop.run('node', 'update', '--availability=drain', '--wait', holder.name)
  await holder.shutDown()
  await awaitNodeState(shop, holder, 'down')
  await holder.boot()
  await awaitNodeState(shop, holder, 'ready')
  await shop.run('node', 'update', '--availability=active', holder.name)
  if (existsSync(third.host.pathOf(shop.db.volume)))
    throw new Error(`A short drain of ${holder.name} sent the whole database to ${third.name}.`)
  await whileProtected(shop, () => shop.deploy({ hasThirdDataNode: false }))
}

/** A tool restarts the database's container through the agent's socket, on each worker in turn. */
export async function restartContainer({ shop, choice, databases }: RoundContext): Promise<void> {
  const first = pick(shop.workers, choice)
  for (const worker of [first, shop.otherWorker(first)]) {
    await shop.move(shop.db, worker)
    const task = (await readTasks(shop, shop.db.service)).find(isRunning)
    const id = task?.Status.ContainerStatus?.ContainerID ?? ''
    const started = await shop.db.query('SELECT pg_postmaster_start_time()')
    shop.site.say(`  ${worker.name}$ docker restart ${id}`)
    shop.connections.excuseNode(worker)
    await worker.docker('restart', id)
    await shop.awaitWrites([shop.db])
    if ((await shop.db.query('SELECT pg_postmaster_start_time()')) === started)
      throw new Error(`PostgreSQL on ${worker.name} was not restarted.`)
    await awaitCopy(shop, shop.db)
    // The checks report the second writer, which a move would only obscure.
    if (databases.most.length > 1) return
  }
}

/** The database gets a target whose disk is not mounted yet, and later returns to the old target. */
export async function changeTarget({ shop }: RoundContext): Promise<void> {
  const { db } = shop
  const name = `target-${shop.report.rounds}`
  const text = targetText.replace(targetPath, join(targetPath, name))
  await insist(shop.manager, ['secret', 'create', name, '-'], text)
  await shop.run('stack', 'allow', 'shop', `backup:${name}`)
  await shop.deploy({ databaseLabels: { 'skep.backup.target': name } })
  await requireUsable(shop, db)
  requireRows('the old target', await readLatest(shop, db, '--target=backup'), db.lastBackup.rows)
  mkdirSync(join(shop.target, name))
  const rows = new Set(db.rows)
  await shop.run('volume', 'backup', db.volume)
  requireRows('the new target', await readLatest(shop, db, `--target=${name}`), rows)
  await shop.deploy({ databaseLabels: { 'skep.backup.target': 'backup' } })
  await requireUsable(shop, db)
  await backUp(shop, db)
}

/** The primary loses power as soon as a restore has returned. The failover must not undo the restore. */
export async function restoreBeforePowerCut(context: RoundContext): Promise<void> {
  const { shop } = context
  const { db } = shop
  await shop.deploy({ databaseLabels: failoverLabels })
  const { primary } = await gatherStores(context)
  const { id, rows } = db.lastBackup
  await db.write(badRow)
  await awaitCopy(shop, db)
  await shop.run('volume', 'restore', db.volume, id)
  await cutPower(shop, primary)
  db.rewind(rows)
  const found = await requireDatabase(shop, 'after the failover', rows)
  if (found.has(badRow)) throw new Error('The failover has undone the restore.')
  await shop.awaitProblem(/failed over/)
  await bringBack(shop, primary)
}

/** The operator undoes a restore, and then undoes the undo. Each state must return with all its rows. */
export async function undoRestore(context: RoundContext): Promise<void> {
  const { shop } = context
  const { db } = shop
  await gatherStores(context)
  let expected = db.lastBackup.rows
  const undo = ['--undo', db.volume]
  for (const args of [[db.volume, db.lastBackup.id], undo, undo]) {
    await shop.awaitWrites([db])
    const replaced = new Set(db.rows)
    await shop.run('volume', 'restore', ...args)
    db.rewind(expected)
    await requireDatabase(shop, `after "volume restore ${args.join(' ')}"`, expected)
    expected = replaced
  }
  await backUp(shop, db)
}

/** The primary is stopped without a drain. Only its last round can bring the newest rows to the copy. */
export async function stopPrimary(context: RoundContext): Promise<void> {
  const { shop } = context
  const { primary } = await gatherStores(context)
  await shop.deploy({ databaseLabels: { ...failoverLabels, 'skep.volume.interval': '1h' } })
  await shop.awaitWrites()
  shop.site.say(`  ${primary.name}$ agent stop`)
  await primary.stopNode()
  await cutPower(shop, primary)
  await requireDatabase(shop, 'after a clean stop and a failover', new Set(shop.db.rows))
  await shop.awaitProblem(/failed over/)
  await bringBack(shop, primary)
}

/** Moves all stores to one worker, so that a deployment can finish while the other is off. */
async function gatherStores({
  shop,
  choice,
}: RoundContext): Promise<{ readonly primary: Machine; readonly holder: Machine }> {
  const primary = pick(shop.workers, choice)
  for (const store of shop.stores) await shop.move(store, primary)
  await awaitCopy(shop, shop.db)
  return { primary, holder: shop.otherWorker(primary) }
}

async function cutPower(shop: Shop, machine: Machine): Promise<void> {
  shop.site.say(`  ${machine.name} loses power`)
  await machine.cutPower()
  for (const store of shop.stores) expireLocks(shop, store)
}

/**
 * Returns the database to its usual labels and its former primary. The move also ends the report of a
 * failover, which otherwise stays in the status for an hour.
 */
async function bringBack(shop: Shop, machine: Machine): Promise<void> {
  shop.site.say(`  ${machine.name} returns`)
  await machine.boot()
  await shop.awaitWrites()
  await shop.deploy({ databaseLabels: {} })
  await awaitCopy(shop, shop.db)
  await shop.move(shop.db, machine)
  await backUp(shop, shop.db)
}

/** Returns the database's rows, which must include the expected ones. */
async function requireDatabase(shop: Shop, moment: string, expected: Rows): Promise<Rows> {
  const found = await readService(shop, shop.db)
  requireRows(`the database ${moment}`, found, expected)
  return found
}
