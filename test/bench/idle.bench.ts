// Measures the idle CPU usage of the leader in a cluster of five nodes with three managers. It
// compares Skep, Swarm, and two loops that only exchange the same messages as Skep
// (idle-floor.program.ts). All are measured at the same time, once soon after starting and once
// after MINUTES (default 5), because V8 takes minutes to optimize code that runs only five times a
// second.

import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { cpuMs } from './support/process-usage.ts'

const roles = ['manager', 'manager', 'worker', 'worker'] as const
/**
 * An agent releases memory once, in the first ten idle seconds after work (agent/base/memory.ts).
 */
const settleMs = 25_000
const laterMs = 60_000 * Number(process.env['MINUTES'] || 5)
const idleMs = 40_000
const floor = [
  ...[process.execPath, '--disable-warning=ExperimentalWarning'],
  join(import.meta.dirname, 'support/idle-floor.program.ts'),
]

interface Daemon {
  readonly pid: number | undefined
  readonly socket: string
}

/** Starts a cluster on these hosts, and returns the first daemon, which is the leader. */
async function startCluster(
  hosts: readonly Host[],
  start: (host: Host) => Promise<Daemon>,
): Promise<Daemon> {
  const swarm = (at: Daemon, ...words: readonly string[]): Promise<string> =>
    mustDocker({ host: `unix://${at.socket}` }, 'swarm', ...words)
  const first = present(hosts[0], 'a first host')
  const leader = await start(first)
  await swarm(leader, 'init', '--advertise-addr', first.address)
  for (const [index, role] of roles.entries()) {
    const node = await start(present(hosts[index + 1], 'a host'))
    const token = await swarm(leader, 'join-token', '-q', role)
    await swarm(node, 'join', '--token', token, `${first.address}:2377`)
  }
  return leader
}

async function startFloor(host: Host, kind: string): Promise<Pick<Daemon, 'pid'>> {
  const leader = host.start(`leader-${kind}`, [...floor, 'leader', kind])
  const port = await waitFor(
    { what: `port of ${kind}`, timeoutMs: 20_000, describe: () => leader.log() },
    () => /port (\d+)/.exec(leader.log())?.[1],
  )
  host.start(`followers-${kind}`, [...floor, 'followers', kind, port])
  return leader
}

/** Returns the CPU usage of each process as a percentage of one core. */
async function measure(all: readonly Pick<Daemon, 'pid'>[]): Promise<number[]> {
  const used = (): number[] => all.map(({ pid }) => cpuMs(present(pid, 'a process that runs')))
  const before = used()
  await sleep(idleMs)
  return used().map((ms, index) => (100 * (ms - (before[index] ?? 0))) / idleMs)
}

const lab = await openLab({ hosts: 10 })
try {
  const ours = await startCluster(lab.hosts.slice(0, 5), (host) =>
    startAgent(host, { command: [builtAgent()], env: daemonEnvironment }),
  )
  const others = {
    Swarm: await startCluster(lab.hosts.slice(5), (host) => startEngine(host)),
    'bare loop': await startFloor(lab.host(0), 'bare'),
    'encrypted loop': await startFloor(lab.host(0), 'sealed'),
  }
  const measurements: Measurement[] = []
  for (const pauseMs of [settleMs, laterMs]) {
    await sleep(pauseMs)
    const [value = 0, ...theirs] = await measure([ours, ...Object.values(others)])
    const what = `${(pauseMs / 60_000).toFixed(1)} minutes later`
    for (const [index, name] of Object.keys(others).entries()) {
      const budget = index === 0 ? { budget: { of: 'value', max: 0.7 } as const } : {}
      measurements.push({
        what,
        unit: '%',
        value,
        beside: { name, value: theirs[index] ?? 0 },
        ...budget,
      })
    }
  }
  const leads = ['node', 'inspect', '--format', '{{.ManagerStatus.Leader}}', 'self']
  for (const { socket } of [ours, others.Swarm]) {
    const isLeader = (await mustDocker({ host: `unix://${socket}` }, ...leads)) === 'true'
    if (!isLeader)
      throw new Error(`${socket} is no longer the leader, because the machine was too busy`)
  }
  printMeasurements('CPU of an idle leader of five nodes', measurements)
} finally {
  lab.close()
}
