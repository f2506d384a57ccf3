// The faults that concern one service or one node, and that must not spread.

import { setTimeout as sleep } from 'node:timers/promises'
import { hungMountCommand } from '../../support/hung-mount.ts'
import type { Machine } from '../machine.ts'
import { inParallel, insist } from '../site.ts'
import { isRunning, readTasks } from '../state.ts'
import { detached, imageName } from '../workloads.ts'
import type { RoundContext } from './context.ts'
import { requireUntouched } from './deployments.ts'
import { runningTaskIds } from './running.ts'
import type { Shop } from './shop.ts'
import {
  awaitAnswers,
  awaitNodeState,
  createService,
  createWitness,
  withWitness,
} from './witness.ts'

const sharePath = '/run/share'
const stallMs = 20_000
const dropoutMs = 10_000
/** A node that is down for this long has outlasted the wait for a dropout, but not that for a boot. */
const lateMs = 20_000

/** A service on the database's node mounts a directory of a file server that does not respond. */
export async function hangBindMount({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await victim.shell(`mkdir -p ${sharePath}`)
  const mount = victim.host.start(`share-${shop.report.rounds}`, hungMountCommand(sharePath))
  try {
    await shop.until('hanging mount', async () => mount.log().includes('mounted'))
    await requireUntouched(shop, async () => {
      await shop.run(
        ...['service', 'create', ...detached, '--name=files'],
        `--constraint=node.hostname==${victim.name}`,
        ...[`--mount=type=bind,src=${sharePath}/files,dst=/files`, imageName],
      )
      await shop.awaitWrites()
      await shop.awaitProblem(/share\/files/)
      await shop.awaitWrites()
      await shop.run('service', 'rm', 'files')
    })
  } finally {
    await mount.kill()
  }
  await victim.shell(`umount --lazy --no-canonicalize ${sharePath}`)
}

/** The manager's disk stalls while the operator changes the cluster. */
export function stallManager({ shop }: RoundContext): Promise<void> {
  const { manager, report } = shop
  const change = ['node', 'update', `--label-add=round=${report.rounds}`, manager.name]
  return stallDisk(shop, manager, () => insist(manager, change))
}

/** The disk of the database's node stalls while that node starts a container. */
export async function stallWorker({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await stallDisk(shop, victim, () => runTaskOn(shop, victim))
}

/**
 * `work` needs the disk, and must succeed after the stall. The stall does not end while a request is
 * unanswered, so an agent that waits for the disk fails, and one that is only slow does not.
 */
function stallDisk(shop: Shop, victim: Machine, work: () => Promise<unknown>): Promise<void> {
  return withWitness(shop, async () => {
    const before = await runningTaskIds(shop)
    shop.site.say(`  the disk of ${victim.name} stalls`)
    const { done } = await victim.whileDiskStalls(async () => {
      const done = work()
      done.catch(() => undefined)
      for (const endMs = performance.now() + stallMs; performance.now() < endMs; await sleep(500)) {
        await awaitAnswers(shop, shop.site.machines)
        // The traffic process answers at the ports even if its agent is blocked.
        await shop.until(
          `response from the agent on ${victim.name}`,
          async () => (await victim.request({ path: '/_ping', timeoutMs: 5_000 })).status === 200,
        )
      }
      return { done }
    })
    await done
    await shop.awaitWrites()
    const after = await runningTaskIds(shop)
    const lost = before.filter((id) => !after.includes(id))
    if (lost.length > 0) throw new Error(`The stall has ended the tasks ${lost.join(', ')}.`)
    const note = new RegExp(`a disk on .*${victim.name}.* stalled`)
    await awaitNote(shop, note)
  })
}

/** The disk of the database's node turns read-only, and the agent restarts before the repair. */
export async function breakDisk({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  const report = new RegExp(`${victim.name}: the disk at \\S+ is read-only`)
  await withWitness(shop, async () => {
    shop.site.say(`  the disk of ${victim.name} turns read-only`)
    await victim.breakDisk()
    await shop.awaitProblem(report)
    await awaitAnswers(shop, shop.site.machines)
    const tasks = await createService(shop, 'newcomer', 3)
    if (tasks.some(({ node }) => node === victim.name)) {
      throw new Error(`${victim.name} got a task despite its read-only disk.`)
    }
    await shop.run('service', 'rm', 'newcomer')
    await victim.stopAgent()
    await victim.startAgent()
    await awaitNodeState(shop, victim, 'ready')
    await awaitAnswers(shop, [victim])
    await shop.awaitProblem(report)
  })
  await victim.cutPower()
  await victim.boot()
}

/** The link of the database's node carries nothing for ten seconds. */
export async function dropOut({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await withWitness(shop, async () => {
    shop.site.say(`  ${victim.name} drops out`)
    shop.connections.excuseNode(victim)
    // Earlier dropouts lengthen the grace period, so the silence may have to last longer.
    await victim.whileSilent(async () => {
      const silence = sleep(dropoutMs)
      await awaitNodeState(shop, victim, 'down')
      await awaitAnswers(
        shop,
        shop.site.machines.filter((each) => each !== victim),
      )
      await silence
    })
    await runTaskOn(shop, victim)
  })
  const note = new RegExp(`${victim.name}.* had \\d+ dropout.* most recently \\d+ s ago`)
  await awaitNote(shop, note)
}

/** A router forgets the connections of the database's node. New connections work. */
export async function resetNat({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await withWitness(shop, () => {
    shop.site.say(`  the connections of ${victim.name} are forgotten`)
    shop.connections.excuseNode(victim)
    return victim.whileFlowsAreLost(async () => {
      await runTaskOn(shop, victim)
      await awaitAnswers(shop, shop.site.machines)
      await shop.awaitWrites()
    })
  })
}

/** After a power cut, the database's node boots later than the others. */
export async function bootLate({ shop }: RoundContext): Promise<void> {
  const { site, manager } = shop
  const victim = await shop.primaryOf(shop.db)
  const others = site.machines.filter((each) => each !== victim)
  const tasks = await createWitness(shop)
  const slot = tasks.find(({ node }) => node === victim.name)?.Slot
  site.say(`  the site loses power, and ${victim.name} boots late`)
  await inParallel(site.machines, (machine) => machine.cutPower())
  await inParallel(others, (machine) => machine.boot())
  await shop.awaitProblem(/locked/)
  await insist(manager, ['swarm', 'unlock'], `${shop.unlockKey}\n`)
  await awaitNodeState(shop, victim, 'down')
  const late = sleep(lateMs)
  await shop.awaitProblem(new RegExp(`${victim.name} .*down`))
  await awaitAnswers(shop, others)
  await late
  const own = (await readTasks(shop, 'witness')).filter(({ Slot }) => Slot === slot)
  if (own.length !== 1)
    throw new Error(`The replica of ${victim.name} was replaced before its boot.`)
  await victim.boot()
  await shop.until(`new container of the replica on ${victim.name}`, async () => {
    const running = (await readTasks(shop, 'witness')).filter(isRunning)
    const containerOf = (all: typeof tasks): string | undefined =>
      all.find(({ node }) => node === victim.name)?.Status.ContainerStatus?.ContainerID
    return ![undefined, containerOf(tasks)].includes(containerOf(running))
  })
  await shop.run('service', 'rm', 'witness')
}

/** Starts a task on the machine, which succeeds only if its node has a working session. */
async function runTaskOn(shop: Shop, { name }: Machine): Promise<void> {
  await createService(shop, 'newcomer', 1, `--constraint=node.hostname==${name}`)
  await shop.run('service', 'rm', 'newcomer')
}

/** Without --all, the notes about the shop's exposed ports would come first and hide this one. */
async function awaitNote(shop: Shop, note: RegExp): Promise<void> {
  await shop.until(`note ${note} in the status`, async () =>
    note.test((await shop.manager.cli(['status', '--all'])).stdout),
  )
}
