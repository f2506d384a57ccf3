// Measures the DNS queries per second that Skep's resolver answers for a container, and the CPU
// time of each, with 1 and 32 concurrent queries. For comparison, the same container queries the
// engine's resolver while Skep's resolver is detached. The two alternate.

import { spawn } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring } from './support/process-usage.ts'

const rounds = 5
const windows = [1, 32] as const
const loadMs = 1_000
const names = 1_000

interface Node {
  readonly pid: number
  readonly order: (order: object) => Promise<void>
}

interface Load {
  readonly perSecond: number
  readonly cpuUs: number
}

/** Starts the host's resolver in a separate process. */
function startNode(host: Host): Node {
  const program = join(import.meta.dirname, '../e2e/support/names-node.program.ts')
  const resolvConf = join(host.directory, 'resolv.conf')
  writeFileSync(resolvConf, '')
  const [enter = '', ...words] = host.enter
  const child = spawn(enter, [...words, process.execPath, program, resolvConf], {
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  process.once('exit', () => child.kill('SIGKILL'))
  const answers = createInterface({ input: child.stdout })[Symbol.asyncIterator]()
  return {
    pid: child.pid ?? 0,
    order: async (order) => {
      child.stdin.write(`${JSON.stringify(order)}\n`)
      const { value } = await answers.next()
      if (value !== 'done') throw new Error(`names: ${value}`)
    },
  }
}

/** Returns a network with `names` tasks, two of which are containers on this host. */
function networks(): readonly object[] {
  const endpoints = Array.from({ length: names }, (_, index) => ({
    id: index === 0 ? 'asker' : `task-${index}`,
    nodeId: 'node',
    mac: '02:42:0a:61:05:0a',
    serviceId: 'shop',
    isServing: index > 0,
    addresses: [`10.97.${Math.floor((index + 10) / 250)}.${(index + 10) % 250}`],
    names: [`shop.${index}`],
  }))
  const network = {
    id: 'front',
    name: 'front',
    vni: 4096,
    isInternal: false,
    isAttachable: false,
    subnets: [{ subnet: '10.97.0.0/16', gateway: '10.97.255.1' }],
  }
  const services = [{ id: 'shop', name: 'shop', aliases: [], vips: ['10.97.200.1'] }]
  const change = { id: 'front', isComplete: true, network, endpoints, services }
  return [{ ...change, removedEndpoints: [], removedServices: [] }]
}

async function load(host: Host, plan: { pid: number; window: number; of: number }): Promise<Load> {
  const program = join(import.meta.dirname, 'support/dns-load.program.ts')
  const enter = ['nsenter', '--net', '--target', String(plan.pid), '--']
  const words = ['127.0.0.11', 'shop', String(plan.window), String(loadMs)]
  let answered = { perSecond: 0, answered: 0, failed: 0 }
  const cpuMs = await cpuMsDuring([plan.of], async () => {
    const ended = await host.run([...enter, process.execPath, program, ...words])
    answered = JSON.parse(ended.stdout)
  })
  if (answered.answered === 0 || answered.failed > 0) {
    throw new Error(`${answered.failed} of ${answered.answered} responses were errors or empty`)
  }
  return { perSecond: answered.perSecond, cpuUs: (1000 * cpuMs) / answered.answered }
}

const lab = await openLab({ hosts: 1, isolation: 'network' })
try {
  const host = lab.host(0)
  const engine = await startEngine(host)
  await importImage(engine, shellImage())
  const at = { host: engine.url }
  const plan = ['--subnet', '10.97.0.0/16', '--gateway', '10.97.255.1', 'front']
  await mustDocker(at, 'network', 'create', ...plan)
  for (const [index, name] of ['asker', 'shop'].entries()) {
    const address = ['--network', 'front', '--ip', `10.97.0.1${index}`]
    await mustDocker(at, 'run', '--detach', '--name', name, ...address, 'skep/shell:1')
  }
  const pid = Number(await mustDocker(at, 'inspect', '--format', '{{.State.Pid}}', 'asker'))
  const node = startNode(host)
  await node.order({ networks: networks() })
  const attach = { taskId: 'asker', netns: `/proc/${pid}/ns/net`, networks: ['front'] }
  const measurements: Measurement[] = []
  // Warm up both resolvers.
  await load(host, { pid, window: 32, of: engine.pid ?? 0 })
  await node.order({ attach })
  await load(host, { pid, window: 32, of: node.pid })
  await node.order({ detach: 'asker' })
  for (const window of windows) {
    const [ours, engines]: [Load[], Load[]] = [[], []]
    for (let round = 0; round < rounds; round++) {
      engines.push(await load(host, { pid, window, of: engine.pid ?? 0 }))
      await node.order({ attach })
      ours.push(await load(host, { pid, window, of: node.pid }))
      await node.order({ detach: 'asker' })
    }
    const measurement = (
      key: keyof Load,
      what: string,
      unit: Measurement['unit'],
    ): Measurement => ({
      what: `${what}, ${window} at once`,
      unit,
      value: median(ours.map((each) => each[key])),
      beside: { name: "the engine's resolver", value: median(engines.map((each) => each[key])) },
    })
    measurements.push(
      measurement('perSecond', 'answers', '/s'),
      measurement('cpuUs', 'CPU for an answer', 'us'),
    )
  }
  printMeasurements(
    `DNS for a container, ${names} names on its network, ${rounds} rounds`,
    measurements,
  )
} finally {
  lab.close()
}
process.exit(0)
