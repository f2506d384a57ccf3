// Runs one round: the planned operations and faults, a wait, the repairs, and then the checks.

import { setTimeout as sleep } from 'node:timers/promises'
import { waitFor } from '../support/wait.ts'
import { startClients } from './clients.ts'
import { type Fault, faults, type Repair } from './faults.ts'
import type { Machine } from './machine.ts'
import { operations } from './operations.ts'
import type { Plan, Step } from './plan.ts'
import { awaitRecovery } from './recovery.ts'
import type { Report } from './report.ts'
import type { Scenario } from './run.ts'
import { insist, pick, type Site } from './site.ts'
import { deployCommands, secretText } from './workloads.ts'
import { auditWrites } from './writes.ts'

export const chaosScenario: Scenario<Plan> = {
  shape: { nodeCount: 5, managerCount: 3, diskSize: '512M' },
  start: async (site, report) => {
    await site.install()
    for (const args of deployCommands()) await insist(pick(site.machines, 0), args, secretText)
    return {
      stopClients: startClients(site, report),
      awaitReady: () => awaitRecovery(site),
      runRound: (plan) => runRound(site, plan, report),
    }
  },
}

/** Throws if the cluster does not recover. Other violations are added to the site's problems. */
async function runRound(site: Site, plan: Plan, report: Report): Promise<void> {
  const managers = site.managers.map(({ name }) => name).join(', ')
  site.say(`round ${plan.round}: the managers are ${managers}, and ${leaderOf(site)?.name} leads`)
  report.rounds += 1
  const repairs: Repair[] = []
  for (const step of plan.steps) {
    if (step.type === 'fault') {
      repairs.push(await inject(site, step, report))
    } else if (site.managers.some((manager) => manager.isAgentRunning)) {
      await operate(site, plan.round, step, report)
    } else {
      // No manager can take the command now, so it follows the repairs.
      repairs.push(() => operate(site, plan.round, step, report))
    }
    await sleep(step.pauseMs)
  }
  await sleep(plan.holdMs)
  site.say('  repair')
  site.alarms.clear()
  const startMs = performance.now()
  for (const repair of repairs) await repair()
  site.faulty.clear()
  await awaitRecovery(site)
  const recoveryMs = performance.now() - startMs
  report.recoveries.push({ round: plan.round, ms: recoveryMs })
  site.say(`  recovered after ${(recoveryMs / 1000).toFixed(1)} s`)
  const audit = { what: 'audit of the writes', timeoutMs: 60_000, everyMs: 1_000 }
  report.writesChecked += await waitFor(audit, () => auditWrites(site))
}

async function operate(
  site: Site,
  round: number,
  { kind, target, choice }: Step & { type: 'operation' },
  report: Report,
): Promise<void> {
  const run = async (args: readonly string[], input = ''): Promise<boolean> => {
    const running = site.managers.filter((manager) => manager.isAgentRunning)
    const healthy = running.filter((manager) => !site.faulty.has(manager))
    if (running.length === 0) return false
    const manager = pick(healthy.length > 0 ? healthy : running, target)
    const { code, stderr } = await manager.cli(args, input)
    const result = code === 0 ? '' : ` (failed: ${stderr.trim().split('\n').at(-1) || 'timed out'})`
    site.say(`  ${manager.name}$ agent ${args.join(' ')}${result}`)
    report.commands += 1
    if (code === 0) report.commandsAcknowledged += 1
    return code === 0
  }
  await operations[kind]({ site, round, choice, run })
}

/** Injects a fault into a machine that has no other fault in this round. */
async function inject(
  site: Site,
  { kind, isOnLeader, target, choice }: Step & { type: 'fault' },
  report: Report,
): Promise<Repair> {
  const fault: Fault = faults[kind]
  const healthy = site.machines.filter((machine) => !site.faulty.has(machine))
  const leader = healthy.find((machine) => machine === leaderOf(site))
  const victim = isOnLeader && leader !== undefined ? leader : pick(healthy, target)
  site.faulty.add(victim)
  site.say(`  fault ${kind}${/^(site-|subnet)/.test(kind) ? '' : ` on ${victim.name}`}`)
  report.faults.set(kind, (report.faults.get(kind) ?? 0) + 1)
  const repair = await fault.inject({ site, victim, choice })
  if (fault.alarmMs !== undefined) {
    site.alarms.add({ machine: victim, what: kind, dueMs: performance.now() + fault.alarmMs })
  }
  return repair ?? (() => undefined)
}

/** Returns the machine that was the leader after the last recovery. */
function leaderOf(site: Site): Machine | undefined {
  return site.machineOf(site.state.nodes.find((node) => node.ManagerStatus?.Leader === true)?.ID)
}
