// Measures the anonymous memory of an idle leader and an idle worker that have no services, with the
// built-in runtime and with Docker. On the built-in runtime, it then adds a service with a port, a
// domain and an overlay network, and measures again before, during and after a burst of requests.
// The cases `tasks` and `docker-tasks` measure a worker in a cgroup of 512 MB that has ten tasks, a port
// and an overlay network: after traffic, and then with health checks and five requests a second.
// Run it on an idle machine, because an agent on an overloaded machine does not shrink its heap
// (agent/base/memory.ts).
//
//   node test/bench/idle-memory.bench.ts [built-in] [docker] [tasks] [docker-tasks]      default: all

import { readdirSync, readlinkSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { launchFiles } from '../../agent/containers/runtime/launcher/launch-status.ts'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import { web1 } from '../e2e/support/one-node.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { type MemoryCap, openMemoryCap } from './support/memory-cap.ts'
import { cpuMs, memoryOf, trafficProcessesOf } from './support/process-usage.ts'

/** An agent releases memory in the first ten idle seconds after work. */
const settleMs = 25_000
/** Work that was too short to count as a burst is released after a minute. */
const restMs = 70_000
const site = 'web.lan'

interface Pair {
  readonly leader: Agent
  readonly worker: Agent
}

async function startPair(lab: Lab, hasDocker: boolean, cap?: MemoryCap): Promise<Pair> {
  const start = async (host: Host, command: readonly string[] = [builtAgent()]): Promise<Agent> =>
    startAgent(host, {
      command,
      env: daemonEnvironment,
      ...(hasDocker ? { engine: await startEngine(host) } : {}),
    })
  const [leader, worker] = [
    await start(lab.host(0)),
    await start(lab.host(1), cap?.wrap([builtAgent()])),
  ]
  await mustDocker({ host: leader.url }, 'swarm', 'init')
  const token = await mustDocker({ host: leader.url }, 'swarm', 'join-token', '-q', 'worker')
  const address = `${leader.host.address}:2377`
  await mustDocker({ host: worker.url }, 'swarm', 'join', '--token', token, address)
  return { leader, worker }
}

/** Runs a task on the worker, and requests its page through the port and the domain of both nodes. */
async function addService({ leader, worker }: Pair): Promise<void> {
  await importImage(worker, webImage('1.0'))
  await leader.mustCli('swarm', 'update', '--acme', 'off')
  await leader.mustCli('network', 'create', '--driver', 'overlay', 'net')
  await leader.mustCli(
    ...['service', 'create', '--quiet', '--no-resolve-image', '--name', 'web', '--network', 'net'],
    ...['-p', '8000:8080', '--label', `skep.host=${site}:8080`],
    ...['--constraint', `node.hostname==${worker.host.name}`, web1],
  )
  for (const { host } of [leader, worker]) {
    for (const url of [`http://${host.address}:8000/`, `https://${site}/`]) {
      const curl = ['curl', '-fsk', '--resolve', `${site}:443:${host.address}`, url]
      await waitFor(
        { what: `${url} on ${host.name}`, timeoutMs: 60_000 },
        async () => (await leader.host.run(curl)).code === 0,
      )
    }
  }
}

/** Sends HTTPS requests through both nodes. BusyBox's server cannot queue more connections. */
async function sendRequests({ leader, worker }: Pair): Promise<void> {
  for (const { host } of [leader, worker]) {
    const load = ['h2load', '-n5000', '-c8', `--connect-to=${host.address}`, `https://${site}/`]
    const { stdout, stderr } = await leader.host.run(load, 120_000)
    if (!stdout.includes('5000 2xx')) throw new Error(`h2load failed: ${stdout}${stderr}`)
  }
}

function print(title: string, pair: Pair, maxMB?: Readonly<Record<keyof Pair, number>>): void {
  const rows = (['leader', 'worker'] as const).flatMap((role): Measurement[] => {
    const pid = present(pair[role].pid, 'a running agent')
    const row = (what: string, pids: readonly number[]): Measurement => ({
      what,
      value: memoryOf(...pids).anonymousBytes / 1e6,
      unit: 'MB',
    })
    const traffic = trafficProcessesOf(pid)
    return [
      { ...row(role, [pid]), ...(maxMB && { budget: { of: 'value', max: maxMB[role] } }) },
      ...(traffic.length === 0 ? [] : [row('  of which the traffic process', traffic)]),
    ]
  })
  printMeasurements(`anonymous memory, ${title}`, rows)
}

/** Returns the launchers on the agent's host, which has its own PID namespace. */
function launchersOf(pid: number): readonly number[] {
  const isLauncher = (other: number): boolean => {
    if (readTextIfAny(`/proc/${other}/comm`) !== `${launchFiles.program}\n`) return false
    try {
      return readlinkSync(`/proc/${other}/ns/pid`) === readlinkSync(`/proc/${pid}/ns/pid`)
    } catch {
      // The launcher of another lab has just ended.
      return false
    }
  }
  return readdirSync('/proc').map(Number).filter(isLauncher)
}

/** Runs ten tasks on the worker, and sends traffic over the overlay network and through both nodes' port. */
async function addTasks({ leader, worker }: Pair): Promise<void> {
  const create = (name: string, { host }: Agent, ...flags: readonly string[]): Promise<string> =>
    leader.mustCli(
      ...['service', 'create', '--quiet', '--no-resolve-image', '--name', name, '--network', 'net'],
      ...['--label', 'skep.pull=never', '--constraint', `node.hostname==${host.name}`],
      ...[...flags, web1],
    )
  for (const agent of [leader, worker]) await importImage(agent, webImage('1.0'))
  await leader.mustCli('network', 'create', '--driver', 'overlay', 'net')
  await Promise.all([
    create('peer', leader),
    create('web', worker, '--replicas', '10', '-p', '8000:8080', '--stop-grace-period', '1s'),
  ])
  const peer = await mustDocker({ host: leader.url }, 'ps', '-q', '--filter', 'name=peer')
  const fetches = 'for n in $(seq 500); do wget -qO /dev/null http://web:8080/; done'
  await leader.mustCli('exec', peer, 'sh', '-ec', fetches)
  for (const { host } of [leader, worker]) await requestPort(leader.host, host, 1_000)
}

async function requestPort(from: Host, to: Host, count: number, ...flags: string[]): Promise<void> {
  const url = `http://${to.address}:8000/?[1-${count}]`
  const curl = ['curl', '-fsS', '--fail-early', '--noproxy', '*', ...flags, url]
  const { code, stderr } = await from.run(curl, 120_000)
  if (code !== 0) throw new Error(`a request to ${to.name} failed: ${stderr}`)
}

async function measureTasks(pair: Pair, runtime: string): Promise<void> {
  const { leader, worker } = pair
  const pid = present(worker.pid, 'a running agent')
  const sizeMB = (pids: readonly number[] = [pid, ...launchersOf(pid)]): number =>
    memoryOf(...pids).anonymousBytes / 1e6
  const row = (what: string, value = sizeMB()): Measurement => ({ what, value, unit: 'MB' })
  await addTasks(pair)
  const rows = [row('directly after the traffic')]
  await sleep(settleMs)
  rows.push(row(`${settleMs / 1_000} s later`))
  await sleep(restMs - settleMs)
  rows.push(
    { ...row(`${restMs / 1_000} s later`), budget: { of: 'value', max: 50 } },
    row('  of which the traffic process', sizeMB(trafficProcessesOf(pid))),
    row('  of which the launchers', sizeMB(launchersOf(pid))),
  )
  await leader.mustCli(
    ...['service', 'update', '--quiet', '--no-resolve-image', '--update-parallelism', '0'],
    ...['--health-cmd', 'wget -qO- http://peer:8080/', '--health-interval', '10s', 'web'],
  )
  const serveFor = (seconds: number): Promise<void> =>
    requestPort(leader.host, worker.host, 5 * seconds, '--rate', '5/s')
  await serveFor(settleMs / 1_000)
  const [sizesMB, cpuBeforeMs]: [number[], number] = [[], cpuMs(pid)]
  while (sizesMB.length < 12) {
    await serveFor(5)
    sizesMB.push(sizeMB())
  }
  printMeasurements(`anonymous memory of a worker with ten tasks, ${runtime} runtime`, [
    ...rows,
    row('a minute of health checks and light traffic, least', Math.min(...sizesMB)),
    row('  most', Math.max(...sizesMB)),
    { what: '  CPU time', value: cpuMs(pid) - cpuBeforeMs, unit: 'ms' },
  ])
}

async function measureIdle(pair: Pair, runtime: string): Promise<void> {
  await sleep(settleMs)
  print(`${runtime} runtime, no services`, pair, { leader: 28, worker: 24 })
  if (runtime === 'docker') return
  await addService(pair)
  await sleep(settleMs)
  print('a port, a domain and an overlay network', pair, { leader: 53, worker: 65 })
  await sendRequests(pair)
  print('directly after 10,000 HTTPS requests', pair)
  await sleep(settleMs)
  print('idle again', pair)
}

const allCases = ['built-in', 'docker', 'tasks', 'docker-tasks']
for (const name of process.argv.length > 2 ? process.argv.slice(2) : allCases) {
  const runtime = name.startsWith('docker') ? 'docker' : 'built-in'
  const cap = name.endsWith('tasks') ? openMemoryCap(512 * 2 ** 20) : undefined
  const lab = await openLab({ hosts: 2 })
  try {
    const pair = await startPair(lab, runtime === 'docker', cap)
    await (cap === undefined ? measureIdle : measureTasks)(pair, runtime)
  } finally {
    await lab.close()
    cap?.close()
  }
}
