// The offline node is a box in another shop, with one task on the project's network. It is switched
// off for three rounds and on for the fourth, so it misses deployments, upgrades and reboots. No action
// concerns it directly.

import type { Machine } from '../machine.ts'
import { insist } from '../site.ts'
import { isRunning, readTasks } from '../state.ts'
import { networkName, remoteService } from './project.ts'
import type { Shop } from './shop.ts'
import { awaitNodeState, createService } from './witness.ts'

const cycleRounds = 4

export async function createRemoteService(shop: Shop, { name }: Machine): Promise<void> {
  const flags = [`--constraint=node.hostname==${name}`, `--network=${networkName}`]
  await createService(shop, remoteService, 1, ...flags)
}

/** Switches the node on or off, depending only on the round's number. */
export async function switchOfflineNode(
  shop: Shop,
  machine: Machine,
  round: number,
): Promise<void> {
  const shouldBeOn = round % cycleRounds === 0
  if (shouldBeOn === machine.isOn) return
  shop.site.say(`  ${machine.name} ${shouldBeOn ? 'returns' : 'goes offline'}`)
  await (shouldBeOn ? machine.boot() : machine.cutPower())
  await requireOfflineNode(shop, machine)
}

/** Requires that the status reports the node while it is off, and that the node catches up otherwise. */
export async function requireOfflineNode(shop: Shop, machine: Machine): Promise<void> {
  if (!machine.isOn) {
    await shop.until(`report that ${machine.name} is down`, async () => {
      return (await shop.status()).reportsOfflineNode
    })
    return
  }
  const version = await insist(shop.manager, ['--version'])
  await shop.until(`${version} on ${machine.name}`, async () => {
    return (await insist(machine, ['--version'])) === version
  })
  await awaitNodeState(shop, machine, 'ready')
  await shop.until(`running task of ${remoteService}`, async () => {
    const tasks = await readTasks(shop, remoteService)
    return tasks.some((task) => isRunning(task) && task.DesiredState === 'running')
  })
}
