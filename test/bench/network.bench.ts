// Measures how soon a new overlay network carries its first byte, compared with a real Swarm. It
// also measures the cost of many networks on one node, and of many endpoints on one network.
//
// For the first byte, it creates a network, a server on one node and a client on the other node.
// The client requests the server by name until it gets a response, and then exits. Both services
// use dnsrr, because Swarm's VIPs need a kernel module that may be missing.
//
// To run only this benchmark: node test/bench/network.bench.ts [ROUNDS]

import { asId, type NetworkId, type NodeId, type ServiceId } from '../../core/base/id.ts'
import { applyOverlay, emptyOverlay, type OverlayEndpoint } from '../../core/dispatch/overlay.ts'
import { ForwardingTable } from '../../net/overlay/forwarding-table.ts'
import { encode } from '../../net/wire/codec.ts'
import { startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { builtAgent, pageImage } from './support/contenders.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import { cpuMsDuring, memoryOf } from './support/process-usage.ts'
import { SwarmClient } from './support/swarm-client.ts'

const rounds = Number(process.argv[2] ?? 5)
const networksMany = 100
const networksEach = 10
const endpointsMany = 1_000
const askUntilThere = 'until timeout 2 wget -q -O- http://server:8080; do usleep 10000; done'

/** A cluster of two nodes, the first of which is the manager. */
interface Pair {
  readonly client: SwarmClient
  readonly hosts: readonly [string, string]
  readonly pid: number | undefined
}

async function startPair(hosts: readonly [Host, Host], isOurs: boolean): Promise<Pair> {
  const members = await Promise.all(
    hosts.map(async (host) => {
      const engine = await startEngine(host)
      await importImage(engine, webImage('1.0'))
      const agent = isOurs ? await startAgent(host, { engine, command: [builtAgent()] }) : undefined
      const client = new SwarmClient({ socket: agent?.socket ?? engine.socket })
      return { host, agent, client }
    }),
  )
  const [first, second] = members
  if (first === undefined || second === undefined) throw new Error('a pair has two')
  await first.client.init(first.host.address)
  const swarm = (await first.client.json('GET', '/swarm')) as { JoinTokens: { Worker: string } }
  await second.client.json('POST', '/swarm/join', {
    ListenAddr: `${second.host.address}:2377`,
    AdvertiseAddr: second.host.address,
    RemoteAddrs: [`${first.host.address}:2377`],
    JoinToken: swarm.JoinTokens.Worker,
  })
  await waitFor({ what: 'two ready nodes', timeoutMs: 30_000 }, async () => {
    const nodes = (await first.client.json('GET', '/nodes')) as { Status: { State: string } }[]
    return nodes.length === 2 && nodes.every(({ Status }) => Status.State === 'ready')
  })
  const names = [first.host.name, second.host.name] as const
  return { client: first.client, hosts: names, pid: first.agent?.pid }
}

async function createNetwork(client: SwarmClient, name: string): Promise<string> {
  const made = await client.json('POST', '/networks/create', { Name: name, Driver: 'overlay' })
  return (made as { Id: string }).Id
}

async function createService(
  client: SwarmClient,
  plan: {
    readonly name: string
    readonly networks: readonly string[]
    readonly host: string
    readonly command?: readonly string[]
  },
): Promise<string> {
  const { name, networks, host, command } = plan
  const made = await client.json('POST', '/services/create', {
    Name: name,
    Mode: { Replicated: { Replicas: 1 } },
    EndpointSpec: { Mode: 'dnsrr' },
    TaskTemplate: {
      ContainerSpec: { Image: pageImage, ...(command === undefined ? {} : { Command: command }) },
      RestartPolicy: { Condition: 'none' },
      Placement: { Constraints: [`node.hostname==${host}`] },
      Networks: networks.map((Target) => ({ Target })),
    },
  })
  return (made as { ID: string }).ID
}

async function stateOf(client: SwarmClient, service: string): Promise<string | undefined> {
  const filters = encodeURIComponent(JSON.stringify({ service: [service] }))
  const tasks = await client.json('GET', `/tasks?filters=${filters}`)
  return (tasks as { Status: { State: string } }[])[0]?.Status.State
}

/**
 * Returns the milliseconds from creating the network until the client has received its response and
 * exited.
 */
async function firstByte({ client, hosts }: Pair): Promise<number> {
  const startedMs = performance.now()
  const network = await createNetwork(client, 'fresh')
  const server = await createService(client, {
    name: 'server',
    networks: [network],
    host: hosts[0],
  })
  const command = ['sh', '-c', askUntilThere]
  const plan = { name: 'client', networks: [network], host: hosts[1], command }
  const asker = await createService(client, plan)
  await waitFor({ what: 'first byte', timeoutMs: 60_000, everyMs: 10 }, async () => {
    return (await stateOf(client, 'client')) === 'complete'
  })
  const tookMs = performance.now() - startedMs
  for (const id of [server, asker]) await client.json('DELETE', `/services/${id}`)
  await waitFor({ what: 'end of the network', timeoutMs: 60_000 }, async () => {
    return await client.json('DELETE', `/networks/${network}`).then(
      () => true,
      () => false,
    )
  })
  return tookMs
}

/** Measures a node with a hundred networks and ten containers, each attached to ten networks. */
async function manyNetworks({ client, hosts, pid }: Pair): Promise<readonly Measurement[]> {
  if (pid === undefined) throw new Error('the agent has exited')
  const startedMs = performance.now()
  const ids: string[] = []
  for (let index = 0; index < networksMany; index++) {
    ids.push(await createNetwork(client, `many-${index}`))
  }
  for (let index = 0; index < networksMany / networksEach; index++) {
    const networks = ids.slice(index * networksEach, (index + 1) * networksEach)
    await createService(client, { name: `on-${index}`, networks, host: hosts[0] })
  }
  await waitFor({ what: 'tasks on many networks', timeoutMs: 180_000 }, async () => {
    const states = ids.slice(0, networksMany / networksEach).map((_id, index) => {
      return stateOf(client, `on-${index}`)
    })
    return (await Promise.all(states)).every((state) => state === 'running')
  })
  const tookMs = performance.now() - startedMs
  const idleMs = 10_000
  const sleep = new Promise((resolve) => setTimeout(resolve, idleMs))
  const cpuMs = await cpuMsDuring([pid], () => sleep)
  return [
    { what: `${networksMany} networks, all running`, value: tookMs / 1000, unit: 's' },
    { what: 'the same: anonymous memory', value: memoryOf(pid).anonymousBytes / 1e6, unit: 'MB' },
    { what: 'the same: CPU when idle', value: (100 * cpuMs) / idleMs, unit: '%' },
  ]
}

/**
 * Measures the messages and the forwarding table updates for one network with a thousand endpoints.
 */
function manyEndpoints(): readonly Measurement[] {
  const id = asId<NetworkId>('network'.padEnd(25, '0'))
  const endpoint = (number: number): OverlayEndpoint => ({
    id: `task${number}`.padEnd(25, '0'),
    nodeId: asId<NodeId>(`node${number % 50}`.padEnd(25, '0')),
    addresses: [`10.0.${8 + (number >> 8)}.${number & 255}`],
    mac: `02:42:0a:00:${(8 + (number >> 8)).toString(16).padStart(2, '0')}:${(number & 255).toString(16).padStart(2, '0')}`,
    serviceId: asId<ServiceId>('service'.padEnd(25, '0')),
    names: [`web.${number}.${`task${number}`.padEnd(25, '0')}`],
    isServing: true,
  })
  const endpoints = Array.from({ length: endpointsMany }, (_, number) => endpoint(number + 1))
  const change = (isComplete: boolean, some: readonly OverlayEndpoint[]) => ({
    networks: [
      {
        id,
        isComplete,
        endpoints: some,
        removedEndpoints: [],
        services: [],
        removedServices: [],
        network: {
          id,
          name: 'large',
          vni: 4096,
          isInternal: false,
          isAttachable: false,
          subnets: [{ subnet: '10.0.8.0/21', gateway: '10.0.8.1' }],
        },
      },
    ],
    removedNetworks: [],
    nodes: [],
    removedNodes: [],
  })
  const whole = change(true, endpoints)
  const one = change(false, endpoints.slice(0, 1))
  const state = applyOverlay(emptyOverlay, whole, true)
  const table = new ForwardingTable(['10.0.8.1'])
  const fill = (some: readonly OverlayEndpoint[]): void => {
    for (const { mac, addresses } of some) table.set({ mac, addresses, owner: 1 })
  }
  const measurement = (what: string, act: () => void): Measurement => {
    const took = Array.from({ length: 200 }, () => {
      const startedMs = performance.now()
      act()
      return (performance.now() - startedMs) * 1000
    })
    return { what, value: median(took), unit: 'us' }
  }
  const kilobytes = (value: unknown): number => encode(value).length / 1000
  return [
    { what: `message with ${endpointsMany} endpoints`, value: kilobytes(whole), unit: 'kB' },
    { what: 'message with one endpoint', value: kilobytes(one), unit: 'kB' },
    measurement('all applied to an empty state', () => applyOverlay(emptyOverlay, whole, true)),
    measurement('one applied to the full state', () => applyOverlay(state, one, false)),
    measurement('all set in the switch', () => fill(endpoints)),
    measurement('one set in the switch', () => fill(endpoints.slice(0, 1))),
  ]
}

async function main(): Promise<void> {
  const lab = await openLab({ hosts: 4 })
  try {
    const [a, b, c, d] = lab.hosts as [Host, Host, Host, Host]
    const [ours, swarm] = await Promise.all([startPair([a, b], true), startPair([c, d], false)])
    const [mine, theirs]: [number[], number[]] = [[], []]
    for (let round = 0; round < rounds; round++) {
      mine.push(await firstByte(ours))
      theirs.push(await firstByte(swarm))
    }
    const beside = { name: 'swarm', value: median(theirs) / 1000 }
    const first: Measurement = {
      what: 'new network, first byte',
      value: median(mine) / 1000,
      unit: 's',
      beside,
      budget: { of: 'ratio', max: 1 },
    }
    printMeasurements(`networks, medians of ${rounds} rounds`, [
      first,
      ...(await manyNetworks(ours)),
    ])
    printMeasurements('one large network', manyEndpoints())
    for (const { client } of [ours, swarm]) client.close()
  } finally {
    lab.close()
  }
}

await main()
