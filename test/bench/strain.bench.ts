// Measures what stalls, dropouts, a slow boot and a crash loop cost. CASES=a,b selects cases, and a
// prefix selects several: CASES=stall runs stall-worker, stall-follower and stall-leader.
//
//   share       a file server hangs, and the container that has mounted it exits
//   stall-ROLE  a disk stalls for 20 s while the cluster stores changes
//   start-ROLE  a disk stalls for 20 s while its node starts a container
//   dropout     a worker's link carries nothing for 10 s
//   nat         a router forgets a worker's connections
//   boot        three machines with a fifth of a CPU start 30 services after a power cut
//   crash       a task exits at each start
//
// A stall freezes the file system. That is harsher than a stalled device, which accepts buffered writes.

import { setTimeout as sleep } from 'node:timers/promises'
import { dayMs, hourMs } from '../../core/base/time.ts'
import type { RestartHistory, Task } from '../../core/object/task.ts'
import { decideRestart } from '../../core/schedule/restart-policy.ts'
import { chaosNeeds, installMissing } from '../../scripts/lab/packages.ts'
import { writtenBytes } from '../chaos/disk.ts'
import { type Machine, mountPath } from '../chaos/machine.ts'
import { inParallel, pick, type Site } from '../chaos/site.ts'
import { isRunning, type TaskJson } from '../chaos/state.ts'
import { detached } from '../chaos/workloads.ts'
import { hungMountCommand } from '../support/hung-mount.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import {
  awaitState,
  countReplaced,
  create,
  healthFlags,
  imageName,
  machineIn,
  measureWaits,
  onMachine,
  type Role,
  tasksNamed,
  timeoutMs,
  withCluster,
  withServices,
} from './support/strained-site.ts'

type Case = () => Promise<readonly Measurement[]>

const stallMs = 20_000
const dropoutMs = 10_000
/** The tasks of a node that does not reconnect are replaced within this time. */
const natMs = 25_000
const controlMs = 3_000
const bootServiceCount = 30
/** After this many crashes, the task history is full, and the restart delay is a minute. */
const earlyCrashCount = 6
const measuredCrashCount = 2

/** Uses 0.6 s of CPU time before it serves, as an interpreter does. That takes 3 s on a slow machine. */
const warmUp = `while read stat </proc/$$/stat; set -- $stat; [ $((\${14} + \${15})) -lt 60 ]; do :; done
exec /start.sh`

function none(what: string, value: number): Measurement {
  return { what, value, unit: '', budget: { of: 'value', max: 0 } }
}

/** Measures the effect of a fault on the services that do not depend on it. */
async function measureBystanders(
  site: Site,
  fault: () => Promise<unknown>,
): Promise<readonly Measurement[]> {
  const control = await measureWaits(site, () => sleep(controlMs))
  let waits = control
  const replacedCount = await countReplaced(site, async () => {
    waits = await measureWaits(site, fault)
  })
  return [
    {
      what: 'longest wait of other services',
      value: waits.waitMs,
      unit: 'ms',
      beside: { name: 'no fault', value: control.waitMs },
      budget: { of: 'value', max: 1_000 },
    },
    none('requests lost', waits.lostCount),
    none('tasks replaced', replacedCount),
  ]
}

async function hangShare(site: Site): Promise<readonly Measurement[]> {
  const path = '/run/share'
  await inParallel(site.machines, (machine) => machine.shell(`mkdir -p ${path}/files`))
  const { state } = site
  await create(site, 'media', [`--mount=type=bind,src=${path}/files,dst=/files`])
  const started = await awaitState(site, 'task with the share', (each) => {
    return tasksNamed(each, 'media').some(isRunning)
  })
  const task = pick(tasksNamed(started, 'media'), 0)
  // The task with the share is not one of the other services.
  site.state = state
  return measureBystanders(site, async () => {
    const mounts = site.machines.map(({ host }) => host.start('share', hungMountCommand(path)))
    await waitFor({ what: 'hanging mounts', timeoutMs }, () => {
      return mounts.every((mount) => mount.log().includes('mounted'))
    })
    const killed = await site
      .machineOf(task.NodeID)
      ?.request({ method: 'POST', path: `/containers/${containerOf(task)}/kill` })
    if (killed?.status !== 204) throw new Error(`the container was not killed: ${killed?.body}`)
    await sleep(stallMs)
    await Promise.all(mounts.map((mount) => mount.kill()))
  })
}

/** Stalls the disk of a machine, and meanwhile runs the commands on another manager, 3 s apart. */
function stall(role: Role, commandsFor: (victim: Machine) => readonly string[][]): Case {
  return () =>
    withServices((site) => {
      const victim = machineIn(site, role)
      const others = site.managers.filter((each) => each !== victim)
      const submit = async (args: readonly string[], index: number): Promise<void> => {
        await sleep(index * 3_000)
        const { code, stderr } = await pick(others, 0).cli(args, '', timeoutMs)
        if (code !== 0) console.log(`  "agent ${args.slice(0, 2).join(' ')}": ${stderr.trim()}`)
      }
      return measureBystanders(site, async () => {
        const submitted = await victim.whileDiskStalls(async () => {
          const pending = commandsFor(victim).map(submit)
          await sleep(stallMs)
          return pending
        })
        await Promise.all(submitted)
      })
    })
}

function changeLabels({ name }: Machine): readonly string[][] {
  return [1, 2, 3].map((number) => ['node', 'update', `--label-add=change=${number}`, name])
}

function startContainer(victim: Machine): readonly string[][] {
  const flags = [...detached, '--name=new', '--network=net', onMachine(victim)]
  return [['service', 'create', ...flags, imageName]]
}

function disconnect(fault: (worker: Machine) => Promise<unknown>): Case {
  return () =>
    withServices(async (site) => [
      none('tasks replaced', await countReplaced(site, () => fault(machineIn(site, 'worker')))),
    ])
}

async function bootSlowly(site: Site): Promise<readonly Measurement[]> {
  const flags = [...healthFlags, '--health-cmd=wget -qO /dev/null http://127.0.0.1:8080/']
  for (let number = 0; number < bootServiceCount; number++) {
    await create(site, `app-${number}`, flags, 'sh', '-c', warmUp)
  }
  const before = await awaitState(site, 'running services', ({ tasks }) => {
    return tasks.filter(isRunning).length === bootServiceCount
  })
  const earlier = new Set(before.tasks.map(containerOf))
  await syncDisks(site.machines)
  await inParallel(site.machines, (machine) => machine.cutPower())
  const startMs = performance.now()
  await inParallel(site.machines, (machine) => {
    machine.cpuPercent = 20
    return machine.boot()
  })
  const killed = new Set<string>()
  await awaitState(site, 'running services after the boot', ({ tasks }) => {
    const later = tasks.filter((task) => !earlier.has(containerOf(task)))
    for (const { ID, Status } of later) if (Status.Err?.includes('unhealthy')) killed.add(ID)
    return new Set(later.filter(isRunning).map((task) => task.ServiceID)).size === bootServiceCount
  })
  return [
    none(`healthy tasks killed, of ${bootServiceCount}`, killed.size),
    { what: 'until all services run', value: (performance.now() - startMs) / 1_000, unit: 's' },
  ]
}

/**
 * Measures the writes of crashes that are a minute apart, by which time the kernel has written
 * everything. A day's writes follow from the rate that the restart policy allows.
 */
async function crashRepeatedly(site: Site): Promise<readonly Measurement[]> {
  await create(site, 'crash', [onMachine(machineIn(site, 'worker'))], 'false')
  const crashed = new Set<string>()
  const countAfter = async (crashCount: number): Promise<readonly number[]> => {
    await awaitState(site, `${crashCount} crashes`, (state) => {
      for (const { ID, Status } of tasksNamed(state, 'crash')) {
        if (Status.State === 'failed') crashed.add(ID)
      }
      return crashed.size >= crashCount
    })
    // The node removes the oldest container, and prepares the next one.
    await sleep(10_000)
    await syncDisks(site.machines)
    return Promise.all(site.machines.map(({ image }) => writtenBytes(image)))
  }
  const before = await countAfter(earlyCrashCount)
  const after = await countAfter(earlyCrashCount + measuredCrashCount)
  const dailyCount = crashesPerDay()
  const writesOf = (role: Role): readonly Measurement[] => {
    const at = site.machines.indexOf(machineIn(site, role))
    const bytes = ((after[at] ?? Number.NaN) - (before[at] ?? Number.NaN)) / measuredCrashCount
    return [
      { what: `${role}, writes per crash`, value: bytes / 1e3, unit: 'kB' },
      {
        what: `${role}, writes per day`,
        value: (bytes * dailyCount) / 1e6,
        unit: 'MB',
        budget: { of: 'value', max: 100 },
      },
    ]
  }
  return [
    { what: 'crashes per day after the first hour', value: dailyCount, unit: '' },
    ...writesOf('worker'),
    ...writesOf('leader'),
  ]
}

/** Applies this checkout's default restart policy to a task that exits immediately. */
function crashesPerDay(): number {
  let restarts: RestartHistory = { count: 0, failures: 0 }
  let count = 0
  for (let atMs = 0; atMs < hourMs + dayMs; ) {
    if (atMs >= hourMs) count += 1
    const status = { state: 'failed', message: 'started', atMs, runningSinceMs: atMs }
    const task = { spec: {}, serviceLabels: {}, status, restarts } as Task
    const decision = decideRestart(task, atMs)
    restarts = decision.restarts
    atMs += decision.delayMs
  }
  return count
}

function syncDisks(machines: readonly Machine[]): Promise<void> {
  return inParallel(machines, (machine) => machine.shell(`sync --file-system ${mountPath}`))
}

function containerOf({ Status }: TaskJson): string | undefined {
  return Status.ContainerStatus?.ContainerID
}

const roles = ['worker', 'follower', 'leader'] as const
const cases: readonly (readonly [name: string, run: Case])[] = [
  ['share', () => withServices(hangShare)],
  ...roles.map((role) => [`stall-${role}`, stall(role, changeLabels)] as const),
  ...roles.map((role) => [`start-${role}`, stall(role, startContainer)] as const),
  ['dropout', disconnect((worker) => worker.whileSilent(() => sleep(dropoutMs)))],
  ['nat', disconnect((worker) => worker.whileFlowsAreLost(() => sleep(natMs)))],
  ['boot', () => withCluster({ nodeCount: 3, managerCount: 3 }, bootSlowly)],
  ['crash', () => withServices(crashRepeatedly)],
]

const prefixes = (process.env['CASES'] ?? '').split(',')
const unknown = prefixes.find((prefix) => !cases.some(([name]) => name.startsWith(prefix)))
if (unknown !== undefined) {
  throw new Error(
    `CASES has "${unknown}", but the cases are ${cases.map(([name]) => name).join(', ')}`,
  )
}
process.env['AGENT_BIN'] = builtAgent()
await installMissing(console.log, chaosNeeds)
for (const [name, run] of cases) {
  if (prefixes.some((prefix) => name.startsWith(prefix))) printMeasurements(name, await run())
}
