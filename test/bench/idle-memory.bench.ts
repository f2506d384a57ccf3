// Measures the anonymous memory of an idle leader and an idle worker that have no services, with the
// built-in runtime and with Docker. On the built-in runtime, it then adds a service with a port, a
// domain and an overlay network, and measures again before, during and after a burst of requests.
// Run it on an idle machine, because an agent on an overloaded machine does not shrink its heap
// (agent/base/memory.ts).
//
//   node test/bench/idle-memory.bench.ts [built-in] [docker]      default: both

import { setTimeout as sleep } from 'node:timers/promises'
import { daemonEnvironment } from '../../agent/daemon/service-unit.ts'
import { present } from '../../core/base/assert.ts'
import { web1 } from '../e2e/support/one-node.ts'
import { type Agent, startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, type Lab, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent } from './support/contenders.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf, trafficProcessesOf } from './support/process-usage.ts'

/** An agent releases memory in the first ten idle seconds after work. */
const settleMs = 25_000
const site = 'web.lan'

interface Pair {
  readonly leader: Agent
  readonly worker: Agent
}

async function startPair(lab: Lab, hasDocker: boolean): Promise<Pair> {
  const start = async (host: Host): Promise<Agent> =>
    startAgent(host, {
      command: [builtAgent()],
      env: daemonEnvironment,
      ...(hasDocker ? { engine: await startEngine(host) } : {}),
    })
  const [leader, worker] = [await start(lab.host(0)), await start(lab.host(1))]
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

for (const runtime of process.argv.length > 2 ? process.argv.slice(2) : ['built-in', 'docker']) {
  const lab = await openLab({ hosts: 2 })
  try {
    const pair = await startPair(lab, runtime === 'docker')
    await sleep(settleMs)
    print(`${runtime} runtime, no services`, pair, { leader: 28, worker: 24 })
    if (runtime === 'docker') continue
    await addService(pair)
    await sleep(settleMs)
    print('a port, a domain and an overlay network', pair, { leader: 53, worker: 65 })
    await sendRequests(pair)
    print('directly after 10,000 HTTPS requests', pair)
    await sleep(settleMs)
    print('idle again', pair)
  } finally {
    await lab.close()
  }
}
