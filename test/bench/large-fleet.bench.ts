// Measures events that involve all boxes of a fleet concurrently (support/fleet-lab.ts).
//
//   node test/bench/large-fleet.bench.ts [OPTIONS] [STEP ...]    default: all steps of `steps` below
//
//   --boxes N        The number of boxes. The default is 100.
//   --managers N     The number of managers. The default is 1.
//   --metered        Uses `--link metered`.
//   --one-address    Puts all boxes behind one public address.
//   --monitor TIME   The length of each trial in the step `upgrade`.
//   --logs DIR       Keeps the logs of the agents.

import { mkdirSync, writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { present } from '../../core/base/assert.ts'
import type { ProcessResult } from '../../scripts/process.ts'
import { web1 } from '../e2e/support/one-node.ts'
import type { Agent } from '../support/agent.ts'
import { writeVariant } from '../support/executables.ts'
import { loadLayers, randomLayer } from '../support/images/transfers.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import {
  awaitRunning,
  containerOf,
  type Fleet,
  type FleetPlan,
  listTasks,
  withFleet,
} from './support/fleet-lab.ts'
import { type Measurement, median, printMeasurements, type Unit } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

type Rows = readonly Measurement[]

interface ListedNode {
  readonly Description: { readonly Hostname: string }
  readonly Status: { readonly State: string }
  readonly ManagerStatus?: { readonly Leader?: boolean }
}

const { values: flags, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    boxes: { type: 'string', default: '100' },
    managers: { type: 'string', default: '1' },
    metered: { type: 'boolean', default: false },
    'one-address': { type: 'boolean', default: false },
    monitor: { type: 'string' },
    logs: { type: 'string' },
  },
})
const plan: FleetPlan = {
  boxCount: Number(flags.boxes),
  managerCount: Number(flags.managers),
  isMetered: flags.metered,
  hasOneAddress: flags['one-address'],
}
const patience = { timeoutMs: 300_000, everyMs: 500 }
/** A new leader shows a box as Ready for a grace period, so a recovery must last longer than that. */
const stableMs = flags.metered ? 35_000 : 8_000
/** An agent releases the memory of a deployment within this time. */
const settleMs = 45_000
const imageBytes = 30e6
const overloadMs = 30_000
/** This is roughly what the heartbeats of a box need, so it leaves nothing for handshakes. */
const overloadCoresPerBox = 0.0002

const steps: Readonly<Record<string, (fleet: Fleet) => Promise<Rows>>> = {
  deploy: async (fleet) => {
    await removeStack(fleet)
    return rollOut(fleet, 60, () => deploy(fleet, 'local'))
  },
  update: onStack((fleet) => rollOut(fleet, undefined, () => deploy(fleet, 'local'))),
  restart: onStack((fleet) => recover(fleet, async () => (await findLeader(fleet)).restart())),
  kill: onStack((fleet) => recover(fleet, async () => (await findLeader(fleet)).restart('kill'))),
  return: onStack((fleet) =>
    recover(fleet, () => whileOffline(fleet, fleet.boxes, async () => [])),
  ),
  overload: onStack((fleet) =>
    recover(fleet, async () => {
      await fleet.manager.restart('kill')
      fleet.managerCap.limitCpu(overloadCoresPerBox * fleet.boxes.length)
      await sleep(overloadMs)
      fleet.managerCap.limitCpu(Infinity)
    }),
  ),
  status: onStack(async (fleet) => {
    const offline = fleet.boxes.slice(-Math.ceil(fleet.boxes.length / 5))
    const rows = await whileOffline(fleet, offline, () => measureStatus(fleet))
    await awaitRecovery(fleet)
    return rows
  }),
  image: async (fleet) => {
    await removeStack(fleet)
    await loadLayers(fleet.manager, 'large:1', [randomLayer(imageBytes)])
    return rollOut(fleet, undefined, () => deploy(fleet, 'image'))
  },
  overlay: async (fleet) => {
    await removeStack(fleet)
    print('overlay', await rollOut(fleet, 120, () => deploy(fleet, 'overlay')))
    const [value, amongFive] = await Promise.all([
      measureBoxMemory(fleet),
      withFleet({ ...plan, boxCount: 5 }, async (small) => {
        await deploy(small, 'overlay')
        return measureBoxMemory(small)
      }),
    ])
    const beside = { name: 'among 5', value: amongFive }
    return [
      { what: 'memory of a box', value, unit: 'MB', beside, budget: { of: 'ratio', max: 1.2 } },
    ]
  },
  upgrade: onStack((fleet) => {
    const path = join(fleet.lab.directory, 'next')
    writeVariant(path, { from: builtAgent() })
    const monitor = flags.monitor === undefined ? [] : ['--monitor', flags.monitor]
    return observe(fleet, { secondsMax: 900, newTasksMax: 0 }, () =>
      time(() => mustRun(fleet, 'upgrade', ...monitor, path)),
    )
  }),
}

const onWorkers = ['node.role==worker']
const global = { mode: 'global', placement: { constraints: onWorkers } }
const projects = {
  local: () => ({ 'x-skep-each-node': onWorkers, ...shopWith({}) }),
  overlay: () => shopWith({ deploy: global }),
  image: () => ({ 'x-skep-each-node': onWorkers, services: { large: { image: 'large:1' } } }),
}
const deployed = new Map<Fleet, keyof typeof projects>()
let releases = 0

/** Returns a new release of two services. */
function shopWith(settings: object): { readonly services: object; readonly volumes: object } {
  const environment = { RELEASE: String(++releases) }
  const common = { image: web1, restart: 'always', pull_policy: 'never', environment, ...settings }
  return {
    services: {
      db: { ...common, volumes: ['data:/data'] },
      pos: { ...common, ports: ['8000:8080'] },
    },
    volumes: { data: {} },
  }
}

async function deploy(fleet: Fleet, kind: keyof typeof projects): Promise<void> {
  const [path, project] = [join(fleet.lab.directory, 'compose.yaml'), projects[kind]()]
  writeFileSync(path, JSON.stringify(project))
  deployed.set(fleet, kind)
  await mustRun(fleet, 'stack', 'deploy', '--detach=false', '-c', path, kind)
  await awaitRunning(fleet.manager, Object.keys(project.services).length * fleet.boxes.length)
}

async function removeStack(fleet: Fleet): Promise<void> {
  const name = deployed.get(fleet)
  if (name === undefined) return
  await mustRun(fleet, 'stack', 'rm', name)
  await awaitRunning(fleet.manager, 0)
  deployed.delete(fleet)
}

/** Lets a step begin with the two services of `x-skep-each-node`. */
function onStack(step: (fleet: Fleet) => Promise<Rows>): (fleet: Fleet) => Promise<Rows> {
  return async (fleet) => {
    if (deployed.get(fleet) !== 'local') {
      await removeStack(fleet)
      await deploy(fleet, 'local')
    }
    return step(fleet)
  }
}

/** Runs a command on the manager's host, but outside the manager's cgroup. */
function runCli({ manager }: Fleet, ...args: readonly string[]): Promise<ProcessResult> {
  return manager.host.run([builtAgent(), '--host', manager.url, ...args], 3_600_000)
}

async function mustRun(fleet: Fleet, ...args: readonly string[]): Promise<void> {
  const { code, stderr } = await runCli(fleet, ...args)
  if (code !== 0) throw new Error(`agent ${args.join(' ')} exited with ${code}: ${stderr}`)
}

function rollOut(
  fleet: Fleet,
  secondsMax: number | undefined,
  act: () => Promise<void>,
): Promise<Rows> {
  return observe(fleet, { secondsMax, lostSessionsMax: 0 }, () => time(act))
}

/** Measures the time from the end of a disturbance until the fleet has recovered. */
function recover(fleet: Fleet, disturb: () => Promise<unknown>): Promise<Rows> {
  return observe(fleet, { secondsMax: 30, newTasksMax: 0 }, async () => {
    await disturb()
    return awaitRecovery(fleet)
  })
}

/** Runs `act`, which returns its duration in seconds, and reports what it has cost the fleet. */
async function observe(
  { manager, managers, managerCap, boxes }: Fleet,
  budgets: Partial<Record<'secondsMax' | 'lostSessionsMax' | 'newTasksMax', number | undefined>>,
  act: () => Promise<number>,
): Promise<Rows> {
  const countLost = (): number => countInLogs(boxes, /session\.lost/g)
  const countSilent = (): number => countInLogs(managers, /node\.silent/g)
  const known = new Set((await listTasks(manager)).map(({ ID }) => ID))
  const [lost, silent, cpuMs] = [countLost(), countSilent(), managerCap.cpuMs()]
  const busyMs = machineCpuMs()
  let peakBytes = 0
  const sampler = setInterval(() => {
    peakBytes = Math.max(peakBytes, managerCap.anonymousBytes())
  }, 100)
  const seconds = await act().finally(() => clearInterval(sampler))
  const newTasks = (await listTasks(manager)).filter(({ ID }) => !known.has(ID))
  return [
    row('time', [seconds, 's'], budgets.secondsMax),
    row('lost sessions', [countLost() - lost, ''], budgets.lostSessionsMax),
    row('nodes marked unknown or down', [countSilent() - silent, '']),
    row('new tasks', [newTasks.length, ''], budgets.newTasksMax),
    row('CPU time of the manager', [(managerCap.cpuMs() - cpuMs) / 1e3, 's']),
    row('CPU time of the whole machine', [(machineCpuMs() - busyMs) / 1e3, 's']),
    row('peak memory of the manager', [peakBytes / 1e6, 'MB']),
  ]
}

/** Returns the seconds until every box has a session, is Ready, and stays so. */
async function awaitRecovery(fleet: Fleet): Promise<number> {
  const startMs = performance.now()
  let sinceMs = Infinity
  await waitFor({ what: 'recovery of all boxes', ...patience }, async () => {
    const isWhole = fleet.boxes.every(hasSession) && (await areAllReady(fleet).catch(() => false))
    sinceMs = isWhole ? Math.min(sinceMs, performance.now()) : Infinity
    return performance.now() - sinceMs >= stableMs
  })
  await awaitRunning(fleet.manager, 2 * fleet.boxes.length)
  return (sinceMs - startMs) / 1e3
}

function hasSession(box: Agent): boolean {
  return (
    box
      .log()
      .match(/session\.(open|lost) /g)
      ?.at(-1) === 'session.open '
  )
}

async function areAllReady(fleet: Fleet): Promise<boolean> {
  return (await listNodes(fleet)).every(({ Status }) => Status.State === 'ready')
}

async function listNodes({ manager }: Fleet): Promise<readonly ListedNode[]> {
  return (await manager.json({ path: '/nodes' })) as ListedNode[]
}

async function findLeader(fleet: Fleet): Promise<Agent> {
  const node = (await listNodes(fleet)).find(({ ManagerStatus }) => ManagerStatus?.Leader)
  return present(
    fleet.managers.find(({ host }) => host.name === node?.Description.Hostname),
    'a leader',
  )
}

/** Cuts the uplinks of the boxes, runs `act` when they are down, and repairs the uplinks. */
async function whileOffline(
  fleet: Fleet,
  boxes: readonly Agent[],
  act: () => Promise<Rows>,
): Promise<Rows> {
  for (const { host } of boxes) host.cut()
  await waitFor({ what: `${boxes.length} boxes that are down`, ...patience }, async () => {
    const nodes = await listNodes(fleet)
    return nodes.filter(({ Status }) => Status.State === 'down').length >= boxes.length
  })
  const rows = await act()
  for (const { host } of boxes) host.repair()
  return rows
}

async function measureStatus(fleet: Fleet): Promise<Rows> {
  const seconds: number[] = []
  while (seconds.length < 5) seconds.push(await time(() => runCli(fleet, 'status')))
  const { stdout } = await runCli(fleet, 'status')
  return [
    row('time with a fifth of the boxes offline', [median(seconds), 's'], 0.5),
    row('lines', [stdout.trimEnd().split('\n').length, ''], 15),
  ]
}

/** Returns the anonymous memory, in MB, of a box that has called a service. */
async function measureBoxMemory({ box }: Fleet): Promise<number> {
  await box.mustCli('exec', await containerOf(box), 'wget', '-qO-', 'http://db:8080/')
  await sleep(settleMs)
  return memoryOf(present(box.pid, 'a running agent')).anonymousBytes / 1e6
}

function machineCpuMs(): number {
  return cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0)
}

function countInLogs(agents: readonly Agent[], pattern: RegExp): number {
  return agents.reduce((sum, agent) => sum + (agent.log().match(pattern)?.length ?? 0), 0)
}

async function time(act: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await act()
  return (performance.now() - startMs) / 1e3
}

function row(what: string, [value, unit]: readonly [number, Unit], max?: number): Measurement {
  return { what, value, unit, ...(max === undefined ? {} : { budget: { of: 'value', max } }) }
}

function print(step: string, rows: Rows): void {
  printMeasurements(`${plan.boxCount} boxes: ${step}`, rows)
}

function keepLogs({ managers, boxes }: Fleet): void {
  if (flags.logs === undefined) return
  mkdirSync(flags.logs, { recursive: true })
  for (const agent of [...managers, ...boxes]) {
    writeFileSync(join(flags.logs, `${agent.host.name}.log`), agent.log())
  }
}

const chosen = (positionals.length > 0 ? positionals : Object.keys(steps)).map((name) => {
  const step = steps[name]
  if (step !== undefined) return { name, step }
  throw new Error(`unknown step "${name}": choose from ${Object.keys(steps).join(', ')}`)
})
await withFleet(plan, async (fleet) => {
  print('setup', [row('time', [performance.now() / 1e3, 's'])])
  const onInterrupt = (): void => keepLogs(fleet)
  process.prependOnceListener('exit', onInterrupt)
  try {
    for (const { name, step } of chosen) print(name, await step(fleet))
  } finally {
    process.off('exit', onInterrupt)
    keepLogs(fleet)
  }
})
