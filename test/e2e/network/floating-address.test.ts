// Tests floating IPv4 and IPv6 addresses on a link with three nodes. The first two are the
// candidates, the third runs the tasks, and the switch is the client. The cases share the cluster,
// but each sets up the state that it needs, so that it can also run alone.

import { existsSync } from 'node:fs'
import { dirname } from 'node:path'
import t from 'tap'
import type { Host } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 2 })
const { lab } = cluster
const [n1, n2, n3] = [lab.host(0), lab.host(1), lab.host(2)]
const [ip4, ip6] = ['10.99.0.200', 'fd99::200']
const inUrl = (address: string): string => (address.includes(':') ? `[${address}]` : address)

function until(what: string, isSo: () => Promise<boolean>): Promise<unknown> {
  const describe = async (): Promise<string> =>
    JSON.stringify([await holdersOf(ip4), await holdersOf(ip6), await cluster.cli(0, 'status')])
  return waitFor({ what, timeoutMs: 60_000, describe }, isSo)
}

/** Returns the names of the hosts whose kernels have the address. */
async function holdersOf(address: string, hosts = lab.hosts): Promise<string> {
  const shown = await Promise.all(
    hosts.map((host) =>
      lab.runOnSwitch(['ip', '-n', host.namespace, 'address', 'show', 'to', address]),
    ),
  )
  return hosts.flatMap(({ name }, at) => (shown[at]?.stdout === '' ? [] : name)).join(' ')
}

async function answers(place: string, ...flags: readonly string[]): Promise<boolean> {
  const curl = ['curl', '--silent', '--fail', '--connect-timeout', '0.3', '--max-time', '3']
  return (await lab.runOnSwitch([...curl, ...flags, `http://${place}/`])).code === 0
}

/** Waits until one of these hosts is the only holder of each address, and serves a client. */
async function awaitServedBy(...hosts: readonly Host[]): Promise<void> {
  const names = hosts.map(({ name }) => name)
  for (const address of [ip4, ip6]) {
    await until(
      `${address} on ${names.join(' or ')}`,
      async () => names.includes(await holdersOf(address)) && answers(`${inUrl(address)}:8080`),
    )
  }
}

async function onSwitch(...words: readonly string[]): Promise<void> {
  const { code, stderr } = await lab.runOnSwitch(['ip', ...words])
  if (code !== 0) throw new Error(stderr)
}

const setAvailability = (host: Host, availability: string): Promise<string> =>
  cluster.must(0, 'node', 'update', '--availability', availability, host.name)

const once = (step: () => Promise<unknown>): (() => Promise<unknown>) => {
  let done: Promise<unknown> | undefined
  return () => (done ??= step())
}

const addAddresses = once(() => {
  const add = (address: string): Promise<string> =>
    cluster.must(0, 'address', 'add', '--constraint', 'node.hostname!=n3', address)
  return Promise.all([add(ip4), add('FD99:0::200')])
})

/** Makes one candidate the holder, by draining the other. */
async function leaveOnly(holder: Host): Promise<void> {
  await setAvailability(holder, 'active')
  await setAvailability(holder === n1 ? n2 : n1, 'drain')
  await addAddresses()
  await awaitServedBy(holder)
}

/** Makes n2 the holder, and n1 a candidate. */
const holdOnSecond = once(async () => {
  await leaveOnly(n2)
  await setAvailability(n1, 'active')
  await until('two candidates', async () => {
    const text = await cluster.must(0, 'address', 'ls', '--format', '{{.Holder}}/{{.Candidates}}')
    return text === 'n2/n1, n2\nn2/n1, n2'
  })
})

const promoteSecond = once(async () => {
  await holdOnSecond()
  await cluster.awaitAllReady()
  await cluster.must(0, 'node', 'promote', n2.name)
  await until('a second voter', async () => {
    const [lines, status] = [await cluster.nodes(), await cluster.cli(0, 'status')]
    return lines.some(({ manager }) => manager === 'Reachable') && status.code === 0
  })
})

/** Leaves n1 as the holder, without a quorum and without another candidate. */
const unplugSecond = once(async () => {
  await promoteSecond()
  n1.repair()
  n2.cut()
  await awaitServedBy(n1)
})

const echoProgram = `
const socket = require('node:dgram').createSocket('udp4')
socket.on('message', (bytes, from) => socket.send(bytes, from.port, from.address))
socket.bind(53)
`

/** The socket is connected, so it accepts a response only from the address that it has asked. */
const askProgram = `
const socket = require('node:dgram').createSocket(process.argv[1].includes(':') ? 'udp6' : 'udp4')
socket.on('message', () => process.exit(0))
socket.connect(5300, process.argv[1], () => socket.send('bee'))
setTimeout(() => process.exit(1), 500)
`

const lend = (path: string, target = path): readonly string[] => [
  '--mount',
  `type=bind,source=${path},target=${target},readonly`,
]
const create = ['service', 'create', '--detach', '--no-resolve-image']
const onThird = ['--constraint', 'node.hostname==n3']
await cluster.must(
  0,
  ...[...create, ...onThird, '--name', 'web', '-p', '8080:8080', '-p', `${ip4}:8081:8080`],
  ...['-p', `[${ip6}]:8081:8080`, '--label', `skep.host=shop.lan:8080,${ip4}:8080`, web1],
)
await cluster.must(
  0,
  ...[...create, ...onThird, '--name', 'echo', '-p', '5300:53/udp'],
  ...['/usr', '/lib', '/lib64'].filter((path) => existsSync(path)).flatMap((path) => lend(path)),
  ...[...lend(dirname(process.execPath), '/lent'), web1, '/lent/node', '-e', echoProgram],
)

t.test('an address that cannot float is rejected with the reason', async (t) => {
  const cases = {
    '10.99.0.1': /in use by the machine with the MAC address/,
    'fd99::1': /in use by the machine with the MAC address/,
    [n3.address]: /in use by the node n3/,
    '10.99.0.0': /network address of 10\.99\.0\.0\/24/,
    '10.99.0.255': /broadcast address of 10\.99\.0\.0\/24/,
    '10.98.0.200': /outside the subnet of every node/,
  }
  await Promise.all(
    Object.entries(cases).map(async ([address, reason]) => {
      t.match(await cluster.cli(0, 'address', 'add', address), { code: 1, stderr: reason })
    }),
  )
  t.equal(await cluster.must(0, 'address', 'ls', '--quiet'), '')
})

t.test('every kind of published port and host name is served on the address', async (t) => {
  await leaveOnly(n1)
  for (const address of [ip4, ip6]) {
    await until('the bound port', () => answers(`${inUrl(address)}:8081`))
    await until('the host name', () => answers(inUrl(address), '-H', 'Host: shop.lan'))
    const ask = [process.execPath, '-e', askProgram, address]
    await until('a datagram', async () => (await lab.runOnSwitch(ask)).code === 0)
  }
  await until('the address as a host name', () => answers(ip4))
  for (const peer of [n3.address, n3.address6]) {
    t.match((await n1.run(['ip', 'route', 'get', peer])).stdout, /src (10\.99\.0\.|fd99::)11 /)
  }
  const holds = `The floating address ${ip4} is held by n1.`
  await until('the status', async () => (await cluster.cli(0, 'status')).stdout.includes(holds))
  t.match(await cluster.cli(0, 'address', 'ls'), {
    stdout: /10\.99\.0\.200 +n1 +n1 +node\.hostname!=n3/,
    stderr: `n2 cannot hold ${ip4}, because it is drained.`,
  })
})

t.test('status reports an address without a candidate, and a drain moves it', async (t) => {
  await leaveOnly(n1)
  await setAvailability(n1, 'drain')
  t.match(await cluster.cli(0, 'status'), { code: 1, stdout: `${ip4} is unreachable` })
  await holdOnSecond()
})

t.test('a restarting agent leaves the address for its next run', async (t) => {
  await holdOnSecond()
  await cluster.agent(1).stop()
  t.equal(await holdersOf(ip4, [n2]), 'n2')
  await cluster.start(1)
  await awaitServedBy(n2)
})

t.test(
  'a split link has two holders, and the one with the clients stays when it heals',
  async (t) => {
    await holdOnSecond()
    for (const [port, stayed] of [
      ['p1', n2],
      ['p2', n1],
    ] as const) {
      await onSwitch('link', 'set', port, 'nomaster')
      for (const address of [ip4, ip6]) {
        await until('two holders', async () => (await holdersOf(address)) === 'n1 n2')
        await until('a response', () => answers(`${inUrl(address)}:8080`))
      }
      await onSwitch('link', 'set', port, 'master', 'br0')
      await awaitServedBy(n1, n2)
      t.same([await holdersOf(ip4), await holdersOf(ip6)], [stayed.name, stayed.name])
    }
  },
)

t.test('the address leaves an unplugged node, although there is no leader', async (t) => {
  await promoteSecond()
  n1.cut()
  await awaitServedBy(n2)
  await unplugSecond()
  const listed = await cluster.cli(0, 'address', 'ls', '--format', '{{.Holder}}/{{.Candidates}}')
  t.equal(listed.stdout, 'n1/n1\nn1/n1\n')
})

t.test('a stopped node gives the address up, and takes it after a reboot alone', async (t) => {
  await unplugSecond()
  await cluster.must(0, 'stop', '--state-dir', cluster.agent(0).stateDirectory)
  t.equal(await holdersOf(ip4), '')
  await n1.powerOff()
  n1.resetNetwork()
  await n1.powerOn()
  await cluster.start(0)
  await awaitServedBy(n1)
})

t.test('an address that another program removes is taken again', async () => {
  await unplugSecond()
  await n1.run(['ip', 'address', 'delete', `${ip4}/32`, 'dev', 'eth0'])
  await awaitServedBy(n1)
})

t.test('a removed address disappears, and a node that leaves gives up its address', async (t) => {
  await unplugSecond()
  n2.repair()
  await cluster.awaitAllReady()
  await cluster.must(0, 'address', 'rm', ip4, ip6)
  await until('no holder', async () => (await holdersOf(ip4)) + (await holdersOf(ip6)) === '')
  await cluster.must(0, 'address', 'add', ...onThird, ip4)
  await until('the worker', async () => (await holdersOf(ip4)) === 'n3')
  await cluster.must(2, 'swarm', 'leave')
  t.equal(await holdersOf(ip4), '')
})
