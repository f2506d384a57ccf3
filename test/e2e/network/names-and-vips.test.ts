// Tests DNS names and VIPs in real network namespaces: the DNS responses that containers get, and
// what happens to their connections when tasks start and stop. The lab's hosts act as the
// containers of one network.
//
//   n1 (client) -- 10.99.0.0/24, fd99::/64 -- n2 t2, n3 t3, n4 t4     VIP 10.99.0.200, fd99::200

import { type ChildProcess, spawn } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { ContainerDns } from '../../../agent/network/container-dns.ts'
import type { ContainerServices } from '../../../agent/network/container-services.ts'
import { asId, type NetworkId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import type { LogFields } from '../../../core/base/log-record.ts'
import { describeErrorCode } from '../../../core/base/system-faults.ts'
import {
  emptyOverlay,
  type NetworkState,
  type OverlayEndpoint,
  type OverlayService,
  type OverlayState,
} from '../../../core/dispatch/overlay.ts'
import { buildMessage, parseMessage, rcodes, recordTypes } from '../../../net/dns/message.ts'
import { serveDns } from '../../../net/dns/server.ts'
import { closeNamespace, inNamespace, openNamespace } from '../../../net/linux/namespace.ts'
import { listFlows } from '../../../net/linux/netlink/conntrack.ts'
import { Nftables } from '../../../net/linux/netlink/nftables.ts'
import { DatagramSocket } from '../../../net/linux/sockets/datagram-socket.ts'
import {
  copyDescriptor,
  openTcpListener,
  openUdpSocket,
} from '../../../net/linux/sockets/socket.ts'
import { closeFd } from '../../../net/native/ffi.ts'
import { noVips } from '../../../net/vip/vip.ts'
import { installMissing } from '../../../scripts/lab/packages.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { serveNames } from '../../support/names.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 60_000
const port = 8080
const vip = '10.99.0.200'
const vip6 = 'fd99::200'
const front = asId<NetworkId>('front')
const web = asId<ServiceId>('web')

const lab = await openLab({ hosts: 4, isolation: 'network' })
t.teardown(() => lab.close())
const asker = lab.host(0)

function endpoint(host: Host, parts: Partial<OverlayEndpoint> = {}): OverlayEndpoint {
  const id = `task-${host.name}`
  return {
    id,
    nodeId: asId<NodeId>('node'),
    addresses: [host.address, host.address6],
    mac: '02:42:0a:00:00:02',
    serviceId: web,
    names: [`web.${host.name}`],
    isServing: true,
    ...parts,
  }
}

const webService: OverlayService = { id: web, name: 'web', aliases: ['fe'], vips: [vip, vip6] }

function stateOf(
  endpoints: readonly OverlayEndpoint[],
  services: readonly OverlayService[] = [webService],
): OverlayState {
  const subnets = [
    { subnet: '10.99.0.0/24', gateway: '10.99.0.1' },
    { subnet: 'fd99::/64', gateway: 'fd99::1' },
  ]
  const network: NetworkState = {
    network: {
      id: front,
      name: 'front',
      vni: 4096,
      subnets,
      isInternal: false,
      isAttachable: false,
    },
    endpoints: new Map(endpoints.map((each) => [each.id, each])),
    services: new Map(services.map((each) => [each.id, each])),
  }
  return { ...emptyOverlay, networks: new Map([[front, network]]) }
}

function netnsOf(host: Host): string {
  return `/run/netns/${host.namespace}`
}

function inside<T>(host: Host, act: () => T): T {
  const fd = openNamespace(netnsOf(host))
  try {
    return inNamespace(fd, act)
  } finally {
    closeNamespace(fd)
  }
}

/**
 * Starts a task on the host that responds with the host's name, over TCP and UDP and over IPv4 and
 * IPv6.
 */
function startTask(host: Host): void {
  for (const address of ['0.0.0.0', '::']) {
    const [datagramFd, streamFd] = inside(host, () => [
      openUdpSocket({ host: address, port }),
      openTcpListener({ host: address, port }),
    ])
    const datagrams = createSocket(address === '::' ? 'udp6' : 'udp4')
    datagrams.on('message', (_, from) => datagrams.send(host.name, from.port, from.address))
    datagrams.bind({ fd: datagramFd })
    const open = new Set<Socket>()
    const server = createServer((socket) => {
      open.add(socket)
      socket.on('data', () => socket.write(host.name))
      socket.on('error', () => socket.destroy())
      socket.on('close', () => open.delete(socket))
    })
    server.listen({ fd: streamFd })
    t.teardown(() => {
      datagrams.close()
      server.close()
      for (const socket of open) socket.destroy()
    })
  }
}

interface Line {
  readonly name?: string
  readonly error?: string
}

interface Result {
  readonly sent: number
  readonly names: Readonly<Record<string, number>>
  readonly errors: readonly string[]
}

/** A client process (names-client.program.ts) in the namespace of n1. */
class Client {
  readonly #child: ChildProcess
  #output = ''

  constructor(kind: 'tcp' | 'udp' | 'held', address: string) {
    const program = join(import.meta.dirname, '../support/names-client.program.ts')
    const [enter = '', ...words] = asker.enter
    const args = [...words, process.execPath, program, kind, address, String(port)]
    this.#child = spawn(enter, args, { stdio: ['ignore', 'pipe', 'inherit'] })
    this.#child.stdout?.on('data', (data: Buffer) => {
      this.#output += data
    })
    t.teardown(() => this.#child.kill('SIGKILL'))
  }

  get lines(): readonly Line[] {
    const whole = this.#output.split('\n').slice(0, -1)
    return whole.map((line) => JSON.parse(line))
  }

  /** Waits until the client gets a response from a task that is not in `known`. */
  async heard(...known: readonly string[]): Promise<Line & { readonly name: string }> {
    const what = `answer to the client from other than ${known.join() || 'nobody'}`
    return await waitFor({ what, timeoutMs, everyMs: 10, describe: () => this.#output }, () => {
      const { name } = this.lines.findLast((line) => line.name !== undefined) ?? {}
      return name !== undefined && !known.includes(name) && { name }
    })
  }

  async stop(): Promise<Result> {
    const ended = new Promise<void>((resolve) => this.#child.once('close', () => resolve()))
    this.#child.kill('SIGTERM')
    await ended
    return JSON.parse(this.#output.trimEnd().split('\n').at(-1) ?? '')
  }
}

/** Runs nslookup on n1 and returns the addresses or names in the response. */
async function lookUp(
  name: string,
  options: { server?: string; type?: string; timeoutSeconds?: number } = {},
): Promise<string> {
  const { server = '127.0.0.11', type, timeoutSeconds = 30 } = options
  const words = type === undefined ? [name] : [`-type=${type}`, name]
  // The query is sent only once, so that a second attempt cannot hide a lost response.
  const nslookup = ['busybox', 'nslookup', '-retry=1', `-timeout=${timeoutSeconds}`]
  const { stdout } = await asker.run([...nslookup, ...words, server])
  const answer = stdout.split('\n\n').slice(1).join('\n')
  const found = [...answer.matchAll(/^Address: (\S+)|name = (\S+)/gm)].map(([, a, b]) => a ?? b)
  if (found.length > 0) return found.sort().join(' ')
  return /NXDOMAIN|SERVFAIL|REFUSED/.exec(stdout)?.[0] ?? 'nothing'
}

const logged: { readonly event: string; readonly fields: LogFields }[] = []

function startServices(options: { readonly resolvConf?: string } = {}): ContainerServices {
  const log = (_level: string, event: string, fields: LogFields = {}): void => {
    logged.push({ event, fields })
  }
  return serveNames({ log, ...options })
}

const askersPlace = { taskId: 'task-n1', netns: netnsOf(asker), networks: [front] }
const tasks = [1, 2, 3].map((index) => lab.host(index))
const [n2, n3, n4] = tasks as [Host, Host, Host]
for (const host of [asker, ...tasks]) startTask(host)
const services = startServices()
t.teardown(() => services.close())
services.setState(stateOf(tasks.map((host) => endpoint(host))))
await services.attach(askersPlace)

t.test('a container resolves the names on its networks through its usual resolver', async (t) => {
  const rows: readonly (readonly [what: string, got: string, want: string])[] = [
    ['a service', await lookUp('web', { type: 'a' }), vip],
    ['in IPv6', await lookUp('web', { type: 'aaaa' }), vip6],
    ['an alias', await lookUp('FE', { type: 'a' }), vip],
    ['its tasks', await lookUp('tasks.web', { type: 'a' }), '10.99.0.12 10.99.0.13 10.99.0.14'],
    ['one task', await lookUp('web.n2', { type: 'a' }), n2.address],
    ['with the network', await lookUp('web.n2.front', { type: 'a' }), n2.address],
    ['back', await lookUp(n2.address), 'web.n2.front'],
    ['nobody', await lookUp('10.99.0.99'), 'NXDOMAIN'],
    ['at the gateway', await lookUp('web', { type: 'a', server: '10.99.0.1' }), vip],
    ['at the other resolver', await lookUp('web', { type: 'a', server: '127.0.0.53' }), vip],
  ]
  for (const [what, got, want] of rows) t.equal(got, want, what)
})

t.test('a container can query over TCP and can run its own DNS server', async (t) => {
  // A DNS header followed by one question: "web", type A, class IN.
  const query = '12340100000100000000000003776562 0000010001'.replace(' ', '')
  const bytes = `0015${query}`.replaceAll(/../g, (pair) => `\\x${pair}`)
  const command = `busybox printf '${bytes}' | busybox nc -w 60 127.0.0.11 53 | od -An -v -tx1`
  const { stdout } = await asker.run(['sh', '-c', command])
  t.match(stdout.replaceAll(/\s/g, ''), /0004(0a6300c8)$/, 'the VIP is returned over TCP')
  // The agent's DNS server leaves port 53 free for both UDP and TCP.
  const fds = inside(asker, () => [
    openUdpSocket({ host: '0.0.0.0', port: 53 }),
    openTcpListener({ host: '0.0.0.0', port: 53 }),
  ])
  t.equal(fds.length, 2)
  for (const fd of fds) closeFd(fd)
})

t.test('the next DNS response reflects an added or removed task', async (t) => {
  services.setState(stateOf([endpoint(n2)]))
  t.equal(await lookUp('tasks.web', { type: 'a' }), n2.address)
  services.setState(stateOf([endpoint(n2, { isServing: false }), endpoint(n3)]))
  t.equal(await lookUp('tasks.web', { type: 'a' }), n3.address)
  services.setState(stateOf(tasks.map((host) => endpoint(host))))
})

t.test('connections to a VIP reach all tasks, including the caller', async (t) => {
  services.setState(stateOf([asker, ...tasks].map((host) => endpoint(host))))
  for (const address of [vip, vip6]) {
    const client = new Client('tcp', address)
    await waitFor({ what: 'responses from four tasks', timeoutMs }, () => {
      const names = new Set(client.lines.map(({ name }) => name))
      return names.size === 4
    })
    const { names, errors } = await client.stop()
    t.same(errors, [], `${address}: no error`)
    t.same(
      Object.keys(names).sort(),
      ['n1', 'n2', 'n3', 'n4'],
      `${address}: all four tasks responded`,
    )
  }
})

t.test('no connection is lost while tasks are added and removed under load', async (t) => {
  services.setState(stateOf(tasks.map((host) => endpoint(host))))
  const client = new Client('tcp', vip)
  await client.heard()
  const choices = [[n2], [n3, n4], [n2, n3, n4], [n4]]
  // The client prints a line whenever another task responds.
  const isBusy = (): boolean => client.lines.length > 20
  for (let round = 0; round < 60 || !isBusy(); round++) {
    const serving = choices[round % choices.length] ?? []
    // A task that stops serving finishes its open connections before its container is removed.
    const endpoints = tasks.map((host) => endpoint(host, { isServing: serving.includes(host) }))
    services.setState(stateOf(endpoints))
    await systemClock.sleep(15)
  }
  const { sent, errors } = await client.stop()
  t.comment(`${sent} connections`)
  t.same(errors, [])
  t.ok(sent > 20)
})

t.test(
  'a connection stays open while its task exists, and is reset when the task is removed',
  async (t) => {
    services.setState(stateOf([endpoint(n2)]))
    const client = new Client('held', vip)
    await client.heard()
    services.setState(stateOf([endpoint(n2, { isServing: false }), endpoint(n3)]))
    const before = client.lines.length
    await systemClock.sleep(300)
    t.equal(client.lines.length, before, 'the connection is unaffected while the task stops')
    // A dead container sends nothing, not even a reset.
    n2.cut()
    services.setState(stateOf([endpoint(n3)]))
    await waitFor({ what: 'end of the connection', timeoutMs }, () =>
      client.lines.some(({ error }) => error !== undefined),
    )
    const { names, errors } = await client.stop()
    t.same(Object.keys(names), ['n2'])
    t.match(errors, [/ECONNRESET|EPIPE/])
    n2.repair()
  },
)

t.test('a continuously sending UDP client moves to a live task', async (t) => {
  services.setState(stateOf([n2, n3, n4].map((host) => endpoint(host))))
  const client = new Client('udp', vip)
  const { name } = await client.heard()
  const host = tasks.find((each) => each.name === name) ?? n2
  host.cut()
  services.setState(stateOf(tasks.filter((each) => each !== host).map((each) => endpoint(each))))
  // The client's packets keep its conntrack entry alive, so only a deletion can move the flow.
  const { name: other } = await client.heard(name)
  host.repair()
  const stopping = tasks.find((each) => each.name === other) ?? n3
  const rest = tasks.filter((each) => each !== host && each !== stopping)
  const next = rest.map((each) => endpoint(each))
  services.setState(stateOf([endpoint(stopping, { isServing: false }), ...next]))
  const third = await client.heard(name, other)
  t.equal(third.name, rest[0]?.name, 'the remaining task replaces the stopping task')
  await client.stop()
})

t.test(
  'a VIP without tasks refuses connections immediately, and recovers with the first task',
  async (t) => {
    services.setState(stateOf([]))
    for (const address of [vip, `[${vip6}]`]) {
      const { code } = await asker.run(['curl', '--max-time', '30', `http://${address}:${port}/`])
      t.equal(code, 7, 'curl is refused, and does not time out')
    }
    t.equal(await lookUp('web', { type: 'a' }), vip, 'the name is still known')
    t.equal(await lookUp('tasks.web', { type: 'a' }), 'nothing')
    const client = new Client('udp', vip)
    await systemClock.sleep(300)
    services.setState(stateOf([endpoint(n3)]))
    const { name } = await client.heard()
    t.equal(name, 'n3', 'a client that kept sending is served too')
    await client.stop()
  },
)

t.test('a new agent takes over the rules and flows of the previous agent', async (t) => {
  services.setState(stateOf([endpoint(n2), endpoint(n3)]))
  const [kept, lost] = [new Client('held', vip), new Client('udp', vip)]
  const [{ name }] = await Promise.all([kept.heard(), lost.heard()])
  await services.close()
  const left = tasks.find((host) => host.name === name) ?? n2
  const second = startServices()
  t.teardown(() => second.close())
  second.setState(stateOf([endpoint(left), endpoint(n4)]))
  await second.attach(askersPlace)
  t.equal(await lookUp('web', { type: 'a' }), vip)
  const gone = [n2, n3].find((host) => host !== left) ?? n3
  const stray = (): boolean =>
    inside(asker, () => listFlows({ originalDestination: vip, replySource: gone.address })).length >
    0
  t.notOk(stray(), 'no flow points to a task that was removed while no agent ran')
  t.same((await kept.stop()).errors, [], 'the other flows were not interrupted')
  await lost.stop()
  second.detach(askersPlace.taskId)
  const nftables = inside(asker, () => new Nftables())
  t.same(nftables.tables(), [], 'nothing is left in the namespace')
  nftables.close()
})

/** Opens a UDP socket on n1 that is connected to a resolver, and counts the responses. */
function openDnsClient(t: Test, resolver: string): { send: () => void; responses: () => number } {
  let responses = 0
  const socket = new DatagramSocket({
    fd: inside(asker, () => openUdpSocket({ host: '0.0.0.0', port: 0 })),
    peer: { host: resolver, port: 53 },
    onMessage: () => {
      responses += 1
    },
    onError: (error) => t.error(error),
  })
  t.teardown(() => socket.close())
  return { send: () => socket.send(Buffer.from('query')), responses: () => responses }
}

/** Attaches n1 to a DNS server that echoes each query. `onRedirected` runs halfway through. */
function attachEcho(t: Test, onRedirected = (): void => undefined): { leave: () => void } {
  const dns = new ContainerDns({
    place: askersPlace,
    state: stateOf([]),
    planOf: () => {
      onRedirected()
      return noVips
    },
    log: () => undefined,
  })
  const [datagramFd = -1, streamFd = -1] = dns.entry()[1].fds.map((fd) => copyDescriptor(fd))
  const server = serveDns({ datagramFd, streamFd, respond: (query) => query, log: () => undefined })
  t.teardown(() => {
    server.close()
    dns.detach()
  })
  return {
    leave: () => {
      server.close()
      dns.stop({ isServedOn: false })
      dns.leave()
    },
  }
}

for (const resolver of ['10.99.0.1', '127.0.0.11']) {
  t.test(`a query to ${resolver} is answered while the container is being attached`, async (t) => {
    const client = openDnsClient(t, resolver)
    attachEcho(t, client.send)
    await t.resolves(waitFor({ what: 'response', timeoutMs }, () => client.responses() === 1))
  })

  t.test(`a client of ${resolver} can keep its port when it is attached again`, async (t) => {
    const client = openDnsClient(t, resolver)
    for (const count of [1, 2]) {
      const dns = attachEcho(t)
      client.send()
      await t.resolves(waitFor({ what: 'response', timeoutMs }, () => client.responses() === count))
      dns.leave()
    }
    attachEcho(t)
  })
}

t.test(
  'if nftables rejects the rules, a service name resolves to the addresses of its tasks',
  async (t) => {
    await installMissing((line) => t.comment(line), [{ program: 'nft', debianPackage: 'nftables' }])
    // Another process owns tables with the same names, so the agent cannot change them.
    const [enter = '', ...words] = asker.enter
    const owner = spawn(enter, [...words, 'nft', '-i'], { stdio: ['pipe', 'ignore', 'inherit'] })
    t.teardown(() => owner.kill('SIGKILL'))
    for (const table of ['ip skep', 'ip skep-dns']) {
      owner.stdin.write(`add table ${table} { flags owner; }\n`)
    }
    await waitFor({ what: 'tables of the other process', timeoutMs }, async () =>
      /skep-dns/.test((await asker.run(['nft', 'list', 'tables'])).stdout),
    )
    logged.length = 0
    const own = startServices()
    t.teardown(() => own.close())
    own.setState(stateOf([endpoint(n2), endpoint(n3)]))
    await own.attach(askersPlace)
    t.same(
      logged.map(({ event, fields }) => [event, fields['what']]),
      [
        ['names.refused', 'redirect'],
        ['names.refused', 'maps'],
      ],
    )
    const ask = (): Promise<string> => lookUp('web', { type: 'a', server: '127.0.0.53' })
    t.equal(
      await ask(),
      '10.99.0.12 10.99.0.13',
      'DNS is served directly on port 53, without a redirect',
    )
    const ended = new Promise((resolve) => owner.once('close', resolve))
    owner.kill('SIGKILL')
    await ended
    own.setState(stateOf([endpoint(n2), endpoint(n3)]))
    t.equal(await ask(), vip, 'the VIP is returned once the conflict is gone')
    own.detach(askersPlace.taskId)
  },
)

t.test('an unreachable resolver causes an immediate failure, and DNS keeps working', async (t) => {
  const world = startResolver(n2)
  t.equal((await n2.run(['ip', 'route', 'del', 'default'])).code, 0)
  const node = startNode(n2, ['192.0.2.1'])
  const ask = async (why: string): Promise<void> => {
    t.equal(await lookUp('nosuchname'), 'SERVFAIL', why)
    // A query that waited for its timeout would be logged with that timeout as the reason.
    await waitFor({ what: `${why} in the log`, timeoutMs }, () => node.log().includes(why))
  }
  await node.order({ attach: askersPlace })
  await ask('no response from 192.0.2.1: UDP to 192.0.2.1 port 53: network is unreachable')
  // A container's own resolvers are queried from the container's namespace.
  const routes = { unreachable: 'EHOSTUNREACH', prohibit: 'EACCES', blackhole: 'EINVAL' }
  for (const [index, [route, error]] of Object.entries(routes).entries()) {
    const resolver = `192.0.2.${index + 2}`
    t.equal((await asker.run(['ip', 'route', 'add', route, resolver])).code, 0)
    await node.order({ attach: { ...askersPlace, resolvers: [resolver] } })
    await ask(`UDP to ${resolver} port 53: ${describeErrorCode(error)}`)
  }
  const drop = ['--protocol', 'udp', '--destination', '127.0.0.8', '--jump', 'DROP']
  t.equal((await asker.run(['iptables', '--wait', '--insert', 'OUTPUT', ...drop])).code, 0)
  const others = { '127.0.0.7': 'ECONNREFUSED', '127.0.0.8': 'EPERM', 'fe80::1%gone': 'EINVAL' }
  for (const [resolver, error] of Object.entries(others)) {
    await node.order({ attach: { ...askersPlace, resolvers: [resolver] } })
    await ask(describeErrorCode(error) ?? error)
  }
  node.setResolvers(['192.0.2.1', '127.0.0.9'])
  await node.order({ attach: askersPlace })
  await waitFor({ what: 'response from the reachable resolver', timeoutMs }, async () => {
    const found = await lookUp('www.example.org', { type: 'a' })
    return found === '192.0.2.7'
  })
  t.ok(world.asked.includes('www.example.org'))
  await node.order({ detach: askersPlace.taskId })
})

t.test(
  'DNS keeps working without free file descriptors, and new containers are attached later',
  async (t) => {
    const node = startNode(n2)
    const tell = async (hosts: readonly Host[]): Promise<void> => {
      const [state] = stateOf(hosts.map((host) => endpoint(host))).networks.values()
      if (state === undefined) throw new Error('there is one network')
      const whole = { id: front, isComplete: true, removedEndpoints: [], removedServices: [] }
      const endpoints = [...state.endpoints.values()]
      const services = [...state.services.values()]
      await node.order({ networks: [{ ...whole, network: state.network, endpoints, services }] })
    }
    const limit = async (descriptors: number): Promise<void> => {
      const { code } = await n2.run(['prlimit', `--pid=${node.pid}`, `--nofile=${descriptors}:`])
      t.equal(code, 0)
    }
    await tell([n3, n4])
    await node.order({ attach: askersPlace })
    await limit(3)
    await tell([n3])
    t.equal(
      await lookUp('tasks.web', { type: 'a' }),
      n3.address,
      'an attached container is still served',
    )
    t.notMatch(
      node.log(),
      /names.refused/,
      'flows to removed tasks are deleted through a socket that is already open',
    )
    const withoutNetworks = { ...askersPlace, networks: [] }
    await t.rejects(node.order({ attach: withoutNetworks }), /too many open files/)
    await limit(1_024)
    await waitFor({ what: 'change of networks', timeoutMs }, async () => {
      const found = await lookUp('web', { type: 'a', timeoutSeconds: 1 })
      return found !== vip
    })
    await node.order({ detach: askersPlace.taskId })
    await limit(3)
    await t.rejects(node.order({ attach: askersPlace }), /too many open files/)
    await limit(1_024)
    // Queries get no response until the agent has attached the container again.
    await waitFor({ what: 'names of the container', timeoutMs }, async () => {
      const found = await lookUp('web', { type: 'a', timeoutSeconds: 1 })
      return found === vip
    })
    await node.order({ detach: askersPlace.taskId })
  },
)

t.test('attaching and detaching 200 times leaks no file descriptor', async (t) => {
  const own = startServices()
  own.setState(stateOf([endpoint(n2)]))
  const netns = join(lab.directory, 'netns')
  const open = (): number => readdirSync('/proc/self/fd').length
  async function attachAndDetach(round: number): Promise<void> {
    symlinkSync(netnsOf(asker), netns)
    await own.attach({ ...askersPlace, netns })
    // Most containers have already exited when they are detached.
    if (round % 10 !== 0) rmSync(netns)
    own.detach(askersPlace.taskId)
    rmSync(netns, { force: true })
    await own.attach({ ...askersPlace, netns }).catch(() => undefined)
  }
  await attachAndDetach(0)
  await systemClock.sleep(20)
  const before = open()
  for (let round = 0; round < 200; round++) await attachAndDetach(round)
  await own.close()
  await waitFor({ what: 'descriptors closed', timeoutMs }, () => open() <= before)
  t.pass(`${open()} descriptors open, ${before} before`)
})

t.test(
  "Docker's resolver forwards to the gateway until our resolver is attached and takes priority",
  async (t) => {
    const engine = await startEngine(n4)
    t.teardown(() => engine.stop())
    await importImage(engine, shellImage())
    const world = startResolver(n4)
    const node = startNode(n4)
    const at = { host: engine.url }
    const network = ['--subnet', '10.97.5.0/24', '--gateway', '10.97.5.1', 'front']
    await mustDocker(at, 'network', 'create', '--driver', 'bridge', ...network)
    const start = (name: string, address: string): Promise<string> =>
      mustDocker(
        at,
        ...['run', '--detach', '--name', name, '--network', 'front', '--ip', address],
        ...['--dns', '10.97.5.1', '--dns-search', 'corp.example', 'skep/shell:1'],
      )
    await Promise.all([start('asker', '10.97.5.10'), start('shop', '10.97.5.11')])
    const service = { id: web, name: 'shop', aliases: [], vips: ['10.97.5.200'] }
    const endpoints = ['asker', 'shop'].map((name, index) => ({
      ...endpoint(n4, { id: name, addresses: [`10.97.5.1${index}`], names: [`${name}.1.x`] }),
      serviceId: name === 'shop' ? web : asId<ServiceId>('client'),
    }))
    const [state] = stateOf(endpoints, [service]).networks.values()
    const subnets = [{ subnet: '10.97.5.0/24', gateway: '10.97.5.1' }]
    await node.order({
      networks: [
        {
          id: front,
          isComplete: true,
          network: { ...state?.network, subnets },
          endpoints,
          removedEndpoints: [],
          services: [service],
          removedServices: [],
        },
      ],
    })
    const inside = async (...command: string[]): Promise<string> =>
      (await docker(at, 'exec', 'asker', ...command)).stdout
    const addressOf = async (name: string): Promise<string> =>
      /^Address(?: 1)?: (10\.\S+|192\.\S+)$/m.exec(
        await inside('nslookup', '-type=a', name),
      )?.[1] ?? 'none'
    t.equal(
      await addressOf('shop.1.x'),
      '10.97.5.11',
      'a task name resolves before the container is attached',
    )
    t.equal(await addressOf('shop.front.'), '10.97.5.11', 'a service name resolves to its tasks')
    const rules = await enginesRules()
    async function enginesRules(): Promise<string> {
      const pid = (await mustDocker(at, 'inspect', '--format', '{{.State.Pid}}', 'asker')).trim()
      const command = ['nsenter', '--net', '--target', pid, 'iptables-save', '--table', 'nat']
      const { stdout } = await n4.run(command)
      return stdout.replaceAll(/^#.*$|\[\d+:\d+\]/gm, '')
    }
    const pid = (await mustDocker(at, 'inspect', '--format', '{{.State.Pid}}', 'asker')).trim()
    const attach = { taskId: 'asker', netns: `/proc/${pid}/ns/net`, networks: [front] }
    await node.order({ attach })
    t.equal(
      await addressOf('shop'),
      '10.97.5.200',
      "the VIP is returned, although Docker also knows the name 'shop'",
    )
    t.equal(
      await addressOf('www.example.org'),
      '192.0.2.7',
      'external names are resolved through the host',
    )
    t.match(await inside('nslookup', '-type=a', 'nosuch'), /NXDOMAIN/)
    // BusyBox nslookup looks up short names only in the search domain.
    t.ok(world.asked.includes('nosuch.corp.example'), 'the query is forwarded unchanged')
    t.equal(await enginesRules(), rules, "Docker's rules are unchanged")
    await mustDocker(at, 'network', 'create', '--subnet', '10.97.6.0/24', 'side')
    await mustDocker(at, 'network', 'connect', 'side', 'asker')
    const sideDb = ['--network', 'side', '--ip', '10.97.6.20', 'skep/shell:1']
    await mustDocker(at, 'run', '--detach', '--name', 'side.db', ...sideDb)
    t.equal(await addressOf('side.db'), 'none', 'a name on a local Docker network is hidden')
    await node.order({ detach: 'asker' })
    t.equal(
      await addressOf('shop'),
      '10.97.5.11',
      "after the detach, Docker's resolver returns its container of that name",
    )
  },
)

interface NamesNode {
  readonly pid: number | undefined
  readonly order: (order: object) => Promise<void>
  /** Replaces the resolvers in the host's resolv.conf. */
  readonly setResolvers: (resolvers: readonly string[]) => void
  readonly log: () => string
}

/**
 * Starts names-node.program.ts in the host's namespace, and returns a handle for sending commands
 * to it.
 */
function startNode(host: Host, resolvers: readonly string[] = ['127.0.0.9']): NamesNode {
  const program = join(import.meta.dirname, '../support/names-node.program.ts')
  const resolvConf = join(host.directory, 'names-resolv.conf')
  const setResolvers = (all: readonly string[]): void => {
    const lines = all.map((resolver) => `nameserver ${resolver}\n`)
    writeFileSync(resolvConf, `${lines.join('')}search corp.example\n`)
  }
  setResolvers(resolvers)
  const [enter = '', ...words] = host.enter
  const child = spawn(enter, [...words, process.execPath, program, resolvConf])
  let log = ''
  child.stderr.on('data', (data: Buffer) => {
    log += data
  })
  t.teardown(() => child.kill('SIGKILL'))
  const answers = createInterface({ input: child.stdout })[Symbol.asyncIterator]()
  return {
    pid: child.pid,
    setResolvers,
    log: () => log,
    order: async (order) => {
      child.stdin.write(`${JSON.stringify(order)}\n`)
      const { value } = await answers.next()
      if (value !== 'done') throw new Error(`names of ${host.name}: ${value}\n${log}`)
    },
  }
}

/** Starts a resolver on the host that knows only www.example.org and records all queries. */
function startResolver(host: Host): { readonly asked: string[] } {
  const asked: string[] = []
  const fd = inside(host, () => openUdpSocket({ host: '127.0.0.9', port: 53 }))
  const socket = createSocket('udp4')
  t.teardown(() => socket.close())
  socket.on('message', (query, from) => {
    const message = parseMessage(query)
    const [question] = message.questions
    if (question === undefined) return
    asked.push(question.name)
    const { name, type } = question
    const data = Uint8Array.of(192, 0, 2, 7)
    const isKnown = name === 'www.example.org'
    const answers =
      isKnown && type === recordTypes.a ? [{ name, type, class: 1, ttlS: 9, data }] : []
    const rcode = isKnown ? rcodes.ok : rcodes.noSuchName
    const answer = { ...message, isResponse: true, isRecursionAvailable: true, rcode, answers }
    socket.send(buildMessage({ ...answer, additionals: [] }, 512), from.port, from.address)
  })
  socket.bind({ fd })
  return { asked }
}
