// Measures what one box of a fleet costs, at several sizes of the fleet. Every box is a real agent with
// the built-in runtime behind its own NAT router, and runs two services with a published port and a
// volume. The cluster has metered links. The measured box has a cgroup of 512 MB. Bytes are counted on
// its uplink, and include the Ethernet headers.
//
//   node test/bench/fleet.bench.ts [local:BOXES] [overlay:BOXES] ...    default: local:5 local:50 overlay:5
//
// With `overlay`, the same services share an overlay network and the routing mesh.

import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { present } from '../../core/base/assert.ts'
import { web1 } from '../e2e/support/one-node.ts'
import type { Agent } from '../support/agent.ts'
import { waitFor } from '../support/wait.ts'
import { awaitRunning, containerOf, type Fleet, withFleet } from './support/fleet-lab.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

/** The paths and connections of the first requests close within this time. */
const settleMs = 70_000
/** This is a multiple of the heartbeat period, and long enough for the agent to release memory. */
const idleMs = 60_000
const heartbeatMs = 5_000
const timeoutMs = 180_000

async function deploy({ manager, box, boxes }: Fleet, isLocal: boolean): Promise<void> {
  const driver = isLocal ? 'bridge' : 'overlay'
  await manager.mustCli('network', 'create', '--driver', driver, '--scope', 'swarm', 'shop')
  const create = (name: string, ...flags: readonly string[]): Promise<string> =>
    manager.mustCli(
      ...[
        'service',
        'create',
        '--detach',
        '--no-resolve-image',
        '--name',
        name,
        '--mode',
        'global',
      ],
      ...['--constraint', 'node.role==worker', '--network', 'shop', '--label', 'skep.pull=never'],
      ...[...flags, web1],
    )
  await create('db', '--mount', 'source=data,target=/data')
  await create(
    'pos',
    '-p',
    '8000:8080',
    '--label',
    `skep.ingress.scope=${isLocal ? 'node' : 'cluster'}`,
  )
  await awaitRunning(manager, 2 * boxes.length)
  await box.mustCli('exec', await containerOf(box), 'wget', '-qO-', 'http://db:8080/')
  const curl = ['curl', '-fsS', '--noproxy', '*', 'http://127.0.0.1:8000/?[1-20]']
  await waitFor({ what: 'the port', timeoutMs }, async () => (await box.host.run(curl)).code === 0)
}

interface Traffic {
  readonly receivedBytes: number
  readonly sentBytes: number
  readonly heartbeats: number
}

/** Counts the box's traffic over whole heartbeat periods, until `act` and its effects have ended. */
async function trafficDuring(box: Agent, act: () => Promise<unknown>): Promise<Traffic> {
  const read = (): readonly [number, number] => {
    const line = /eth0:\s*(.*)/.exec(readFileSync(`/proc/${box.pid}/net/dev`, 'utf8'))
    const fields = present(line?.[1], 'the uplink').split(/\s+/)
    return [Number(fields[0]), Number(fields[8])]
  }
  const [before, startMs] = [read(), performance.now()]
  await act()
  const heartbeats = Math.ceil((performance.now() + 1_000 - startMs) / heartbeatMs)
  await sleep(startMs + heartbeats * heartbeatMs - performance.now())
  const after = read()
  return { receivedBytes: after[0] - before[0], sentBytes: after[1] - before[1], heartbeats }
}

/** A ping is a single datagram that nothing repeats, so the benchmark fails if the first one is lost. */
async function measureFirstPacket(from: Agent, to: Agent): Promise<readonly Measurement[]> {
  const run = async (box: Agent, ...words: readonly string[]): Promise<string> =>
    box.mustCli('exec', await containerOf(box), 'busybox', ...words)
  const address = present(/10\.[\d.]+/.exec(await run(to, 'ip', '-4', 'addr'))?.[0], 'an address')
  const rows: Measurement[] = []
  for (const which of ['first', 'second']) {
    const value = Number(/time=([\d.]+)/.exec(await run(from, 'ping', '-c', '1', address))?.[1])
    rows.push({ what: `round trip of the ${which} packet to another box`, value, unit: 'ms' })
  }
  return rows
}

async function measure(fleet: Fleet, isLocal: boolean): Promise<readonly Measurement[]> {
  const { manager, box, boxes } = fleet
  const [other, size] = [present(boxes[1], 'a second box'), boxes.length]
  const budget = (max: number): Pick<Measurement, 'budget'> =>
    isLocal ? { budget: { of: 'value', max } } : {}
  await sleep(settleMs)
  const idle = await trafficDuring(box, () => sleep(idleMs - heartbeatMs))
  const dailyBytes =
    ((idle.receivedBytes + idle.sentBytes) * 86_400_000) / (idle.heartbeats * heartbeatMs)
  const { anonymousBytes } = memoryOf(present(box.pid, 'a running agent'))
  const { stdout } = await box.host.run(['ss', '-Htn', 'src', box.host.address])
  const rows: Measurement[] = [
    { what: 'idle traffic in a day', value: dailyBytes / 1e6, unit: 'MB', ...budget(6) },
    { what: 'anonymous memory', value: anonymousBytes / 1e6, unit: 'MB', ...budget(50) },
    { what: 'TCP connections', value: stdout.split('\n').length - 1, unit: '', ...budget(1) },
  ]
  if (!isLocal) rows.push(...(await measureFirstPacket(box, other)))
  const events: Readonly<Record<string, () => Promise<unknown>>> = {
    'another box restarts a task': async () => {
      await other.mustCli('container', 'kill', await containerOf(other))
      await waitFor(
        { what: 'a new container', timeoutMs, everyMs: 1_000 },
        async () => (await containerOf(other)) !== '',
      )
    },
    'another box joins': async () => {
      await fleet.grow()
      await awaitRunning(manager, 2 * size + 2)
    },
    'another box drops out': async () => {
      await other.host.powerOff()
      await awaitRunning(manager, 2 * size)
    },
    'its own agent restarts': async () => {
      await box.stop()
      await box.start()
      await sleep(heartbeatMs)
    },
  }
  for (const [event, act] of Object.entries(events)) {
    const { receivedBytes, heartbeats } = await trafficDuring(box, act)
    const extraBytes = receivedBytes - (idle.receivedBytes * heartbeats) / idle.heartbeats
    rows.push({ what: `received above idle when ${event}`, value: extraBytes / 1e3, unit: 'kB' })
  }
  return rows
}

const cases = process.argv.length > 2 ? process.argv.slice(2) : ['local:5', 'local:50', 'overlay:5']
for (const [kind, size] of cases.map((each) => each.split(':'))) {
  await withFleet({ boxCount: Number(size), isMetered: true }, async (fleet) => {
    await deploy(fleet, kind === 'local')
    printMeasurements(
      `one of ${size} boxes, ${kind} network`,
      await measure(fleet, kind === 'local'),
    )
  })
}
