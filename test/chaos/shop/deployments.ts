// The operator's commits, rollbacks and manual changes, and the faults that accompany a failed commit.

import { deepStrictEqual } from 'node:assert'
import { insist } from '../site.ts'
import { type NodeJson, read, type ServiceJson, versionOf } from '../state.ts'
import { detached } from '../workloads.ts'
import type { RoundContext } from './context.ts'
import { authLabel, copyLabels, type Defect, ports } from './project.ts'
import { awaitPages, awaitSpecs, requireLabels, runningTaskIds, settledSpecs } from './running.ts'
import { awaitCopy, awaitScheduledBackup } from './saved-data.ts'
import type { Shop } from './shop.ts'

export async function deployAgain({ shop }: RoundContext): Promise<void> {
  await requireUntouched(shop, async () => {
    await shop.run('stack', 'sync', '--force', 'shop')
    await shop.deploy({})
    await awaitScheduledBackup(shop, shop.db)
  })
}

export async function commitReadme({ shop }: RoundContext): Promise<void> {
  await withMovedTag(shop, () => requireUntouched(shop, () => shop.deploy({})))
}

export async function renameDatabase({ shop, choice }: RoundContext): Promise<void> {
  const { db, edition } = shop
  const databaseName = edition.databaseName === 'db' ? 'postgres' : 'db'
  // With another port, only the data keeps the two services from running together.
  const otherPort = edition.databasePort === ports.db ? ports.otherDb : ports.db
  const databasePort = choice < 0.5 ? otherPort : edition.databasePort
  await shop.run('stack', 'allow', 'shop', `port:${databasePort}/tcp`)
  await shop.deploy({ databaseName, databasePort })
  db.service = `shop_${databaseName}`
  await awaitScheduledBackup(shop, db)
}

/** A commit changes all services and breaks one. The operator reverts it after the stack's return. */
export async function commitDefect(
  shop: Shop,
  defect: Defect,
  fault: { readonly inject?: () => Promise<void>; readonly repair?: () => Promise<void> } = {},
): Promise<void> {
  const { edition, manager } = shop
  const before = await settledSpecs(shop)
  await withMovedTag(shop, async () => {
    const version = edition.version + 1
    const commit = shop.commit({ version, defect })
    await shop.run('stack', 'sync', 'shop')
    await shop.until(`start of ${commit}`, async () => {
      const { Spec } = await read<ServiceJson>(manager, '/services/shop_admin')
      return versionOf(Spec.TaskTemplate) === `${version}`
    })
    await fault.inject?.()
    await shop.awaitProblem(new RegExp(`could not deploy commit ${commit}`))
    await awaitSpecs(shop, before)
    await fault.repair?.()
  })
  await shop.deploy(edition)
}

export async function failOffline({ shop }: RoundContext): Promise<void> {
  const { servers } = shop
  await commitDefect(shop, 'crash', { inject: () => servers.stop(), repair: () => servers.start() })
}

/** Two workers that can accept connections are managers during this action, so that one can take over. */
export async function failWithNewLeader({ shop }: RoundContext): Promise<void> {
  const { manager, diskWorker, site } = shop
  const workers = [diskWorker, ...site.machines.slice(-1)]
  const readManagers = async (machine = manager): Promise<readonly NodeJson[]> =>
    (await read<NodeJson[]>(machine, '/nodes')).filter(({ ManagerStatus }) => ManagerStatus)
  const awaitManagers = (count: number): Promise<boolean> =>
    shop.until(`${count} reachable managers`, async () => {
      const states = (await readManagers()).map(({ ManagerStatus }) => ManagerStatus?.Reachability)
      return states.length === count && states.every((state) => state === 'reachable')
    })
  for (const { name } of workers) await insist(manager, ['node', 'promote', name])
  await awaitManagers(1 + workers.length)
  const inject = async (): Promise<void> => {
    site.say(`  the agent on ${manager.name} is frozen`)
    shop.connections.excuseFloatingAddress(manager)
    manager.freezeAgent()
    await shop
      .until('new leader', async () =>
        (await readManagers(diskWorker)).some(
          ({ ManagerStatus, Description }) =>
            ManagerStatus?.Leader && Description.Hostname !== manager.name,
        ),
      )
      .finally(() => manager.thawAgent())
  }
  await commitDefect(shop, 'crash', { inject })
  for (const { name } of workers) await insist(manager, ['node', 'demote', name])
  await awaitManagers(1)
}

/** The password stays for all later rounds. The copy is removed, because `lost-node` expects none. */
export async function protectByHand({ shop }: RoundContext): Promise<void> {
  const { notes } = shop
  const update = ['service', 'update', ...detached]
  await shop.run(...update, `--label-add=${authLabel}`, 'shop_admin')
  shop.hasAdminPassword = true
  await shop.run(...update, ...copyLabels.map((label) => `--label-add=${label}`), notes.service)
  await shop.deploy({ version: shop.edition.version + 1 })
  await requireLabels(shop, notes.service, copyLabels)
  await shop.awaitWrites([notes])
  await awaitCopy(shop, notes)
  await shop.run(
    ...update,
    '--label-add=skep.volume.copies=1',
    '--label-rm=skep.volume.interval',
    notes.service,
  )
}

/** The operator undoes a good commit while the servers are down, and later reverts it in git. */
export async function rollBack({ shop }: RoundContext): Promise<void> {
  const { edition, servers } = shop
  const before = await settledSpecs(shop)
  await withMovedTag(shop, async () => {
    await shop.deploy({ version: edition.version + 1 })
    // A repeated deployment must not become the target of the rollback.
    await shop.run('stack', 'sync', '--force', 'shop')
    await shop.deploy({})
    await servers.stop()
    await shop.run('stack', 'rollback', 'shop')
    await awaitSpecs(shop, before)
    await servers.start()
  })
  await shop.deploy(edition)
}

/** The return from a failed commit must keep the image that an automatic update has installed. */
export async function advanceImage({ shop }: RoundContext): Promise<void> {
  shop.images.front += 1
  await shop.servers.publish('front', shop.images.front)
  await awaitPages(shop)
  await shop.until('end of the image update', async () => {
    const { UpdateStatus } = await read<ServiceJson>(shop.manager, '/services/shop_front')
    return UpdateStatus?.State === 'completed'
  })
  await commitDefect(shop, 'crash')
}

/** While `act` runs, a new lookup of admin's tag finds another image than the one that runs. */
async function withMovedTag({ servers, images }: Shop, act: () => Promise<void>): Promise<void> {
  await servers.publish('admin', images.admin + 1)
  await act()
  await servers.publish('admin', images.admin)
}

export async function requireUntouched(shop: Shop, act: () => Promise<void>): Promise<void> {
  const before = [await settledSpecs(shop), await runningTaskIds(shop)]
  await act()
  deepStrictEqual([await settledSpecs(shop), await runningTaskIds(shop)], before)
}
