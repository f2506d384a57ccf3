// The actions that end or replace Skep's own processes while the containers keep running.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { writeVariant } from '../../support/executables.ts'
import type { Machine } from '../machine.ts'
import { insist, pick } from '../site.ts'
import type { RoundContext } from './context.ts'
import type { Shop } from './shop.ts'
import { awaitNodeState } from './witness.ts'

/** The operator runs `agent restart` on each node. The manager must stay unlocked. */
export async function restartAgents({ shop }: RoundContext): Promise<void> {
  for (const machine of shop.site.machines) {
    shop.site.say(`  the agent on ${machine.name} restarts`)
    shop.connections.excuseRelayed(machine)
    await machine.restartAgent()
    await awaitReturn(shop, machine)
  }
}

/** The init system restarts each agent, which locks the manager. */
export async function restartServices({ shop }: RoundContext): Promise<void> {
  const { site, manager, connections } = shop
  for (const machine of site.machines) {
    site.say(`  the init system restarts the agent on ${machine.name}`)
    // A locked manager gives up the floating address.
    if (machine === manager) connections.excuseFloatingAddress(manager)
    connections.excuseRelayed(machine)
    await machine.restartService()
    if (machine === manager) await unlock(shop)
    await awaitReturn(shop, machine)
  }
}

/** Each agent is killed in turn. A worker's agent stays away until the manager has noticed. */
export async function killAgents({ shop }: RoundContext): Promise<void> {
  const { site, manager, connections } = shop
  for (const machine of site.machines) {
    site.say(`  the agent on ${machine.name} is killed`)
    connections.excuseFloatingAddress(machine)
    connections.excuseRelayed(machine)
    await machine.killAgent()
    if (machine !== manager) await awaitNodeState(shop, machine, 'down')
    await connections.requireWorking(`while ${machine.name} has no agent`)
    await machine.startAgent()
    if (machine === manager) await unlock(shop)
    await awaitReturn(shop, machine)
  }
}

/** The operator upgrades the cluster to a copy with a higher version, or rolls that upgrade back. */
export async function upgradeAgents({ shop }: RoundContext): Promise<void> {
  const { site, connections } = shop
  const path = join(site.lab.directory, 'next-agent')
  if (existsSync(path)) {
    // A node keeps only one earlier traffic process, so a connection survives only one upgrade.
    connections.excuseAll()
    await connections.reopen()
  } else writeVariant(path)
  const before = await readVersion(shop.manager)
  connections.excuseRelayed(...site.machines)
  await shop.run('upgrade', '--monitor=2s', shop.isUpgraded ? '--rollback' : path)
  shop.isUpgraded = !shop.isUpgraded
  for (const machine of site.machines) {
    if ((await readVersion(machine)) === before)
      throw new Error(`${machine.name} still runs version ${before}.`)
  }
}

/** A traffic process crashes or hangs. Its agent must replace it without help, and report that. */
export async function breakTraffic(
  { shop, choice }: RoundContext,
  signal: 'KILL' | 'STOP',
): Promise<void> {
  const { site, connections } = shop
  const victim = pick(site.machines, choice)
  site.say(`  the traffic process on ${victim.name} gets SIG${signal}`)
  connections.excuseNode(victim)
  const pids = await victim.signalTraffic(signal)
  if (pids.length === 0) throw new Error(`${victim.name} has no traffic process.`)
  victim.expectTrafficFailures(pids)
  await shop.awaitProblem(new RegExp(`${victim.name}.*the traffic process failed`))
  await shop.until(`end of the failed traffic process on ${victim.name}`, async () =>
    victim.trafficPids().every((pid) => !pids.includes(pid)),
  )
  await connections.reopen()
  await shop.awaitWrites()
  // The problem would otherwise stay in the status for ten minutes.
  site.say(`  the agent on ${victim.name} restarts`)
  connections.excuseRelayed(victim)
  await victim.restartAgent()
  await awaitReturn(shop, victim)
}

/** The clients' writes make new connections, which pass through the manager to the workers. */
async function awaitReturn(shop: Shop, machine: Machine): Promise<void> {
  await awaitNodeState(shop, machine, 'ready')
  await shop.awaitWrites()
  await shop.connections.requireWorking(`after the return of the agent on ${machine.name}`)
  await shop.connections.reopen()
}

async function unlock(shop: Shop): Promise<void> {
  await shop.awaitProblem(/locked/)
  await shop.connections.requireWorking('while the manager is locked')
  await insist(shop.manager, ['swarm', 'unlock'], `${shop.unlockKey}\n`)
}

/** A node installs the new executable only after it has passed its trial. */
function readVersion(machine: Machine): Promise<string> {
  return insist(machine, ['--version'])
}
