// Tests the overlay data plane on a real kernel. Three hosts on one switch each run a data plane
// and a container. The tests block and unblock the paths between the hosts, and the containers must
// stay connected.

import { spawnSync } from 'node:child_process'
import t from 'tap'
import type { PeerStats } from '../../../net/overlay/plane.ts'
import { openLab } from '../../support/lab.ts'
import {
  introduce,
  planeVni,
  startLoad,
  startPlanes,
  type TestPlane,
  transfer,
  waitForPaths,
} from '../../support/planes.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3, isolation: 'network' })
t.teardown(() => lab.close())
const planes = await startPlanes(lab, (number) => ({
  isManager: number === 3,
  // The second host has no AES support, so all traffic to and from it uses ChaCha20.
  hasAes: number !== 2,
  rekeyMs: 4_000,
}))
const [a, b, c] = planes as [TestPlane, TestPlane, TestPlane]

const ping = (from: TestPlane, to: string, count = 3): string =>
  from.run(['busybox', 'ping', ...['-c', String(count), '-i', '0.1', '-W', '2'], to])
const allArrive = / 0% packet loss/

async function waitForPath(
  from: TestPlane,
  to: TestPlane,
  path: string | undefined,
): Promise<void> {
  const describe = async (): Promise<string> =>
    `${JSON.stringify(await from.stats())}\n${from.stderr}`
  const what = `${path} from ${from.id} to ${to.id}`
  await waitFor({ what, timeoutMs: 20_000, describe }, async () => {
    const { peers } = await from.stats()
    return peers.find((peer) => peer.id === to.id)?.path === path
  })
}

function iptables(host: TestPlane, ...words: readonly string[]): void {
  const enter = [`--net=/run/netns/${host.host.namespace}`, 'iptables', '--wait', ...words]
  const ended = spawnSync('nsenter', enter, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(ended.stderr)
}

async function dropped(plane: TestPlane, reason: string): Promise<number> {
  const { networks } = await plane.stats()
  return networks.find(({ vni }) => vni === planeVni)?.dropped[reason] ?? 0
}

t.test('containers reach each other over IPv4 and IPv6 through the UDP path', async (t) => {
  await waitForPaths(planes, 'udp')
  t.match(ping(a, b.address), allArrive)
  t.match(ping(a, c.address), allArrive)
  t.match(ping(b, c.address6), allArrive)
  const { peers } = await a.stats()
  t.match(peers.find((peer) => peer.id === b.id)?.cipher, 'chacha20-poly1305')
  t.match(peers.find((peer) => peer.id === c.id)?.cipher, 'aes-256-gcm')
})

t.test('bulk flows use an additional TCP connection, and continue if it is blocked', async (t) => {
  const peer = async (): Promise<PeerStats | undefined> =>
    (await a.stats()).peers.find(({ id }) => id === c.id)
  // Simulates c being behind NAT. Host a cannot dial c, so c dials a when it sees the bulk
  // traffic.
  const dial = ['INPUT', '-p', 'tcp', '--syn', '-s', a.host.address, '-j', 'DROP']
  iptables(c, '-I', ...dial)
  await waitFor({ what: 'a connection from the receiver', timeoutMs: 40_000 }, async () => {
    const [sent, received] = await transfer(a, c, 16)
    t.same(received, sent)
    return (await peer())?.hasBulkPath === true
  })
  const [sent, received] = await transfer(a, c, 32)
  t.same(received, sent)
  t.match(await peer(), { path: 'udp', hasBulkPath: true })
  const all = ['INPUT', '-p', 'tcp', '-s', a.host.address, '-j', 'DROP']
  iptables(c, '-I', ...all)
  t.match(ping(a, c.address), allArrive, 'small frames are unaffected')
  const [sentWithout, receivedWithout] = await transfer(a, c, 8)
  t.same(receivedWithout, sentWithout)
  t.match(await peer(), { path: 'udp', hasBulkPath: false })
  for (const rule of [all, dial]) iptables(c, '-D', ...rule)
})

t.test('a transfer of 32 MB arrives intact', async (t) => {
  const [sent, received] = await transfer(a, c, 32)
  t.same(received, sent)
})

t.test('path MTU discovery finds an MTU of 1500 bytes', async (t) => {
  await waitFor(
    {
      what: 'path MTU',
      timeoutMs: 10_000,
      describe: async () => JSON.stringify(await a.stats()),
    },
    async () => (await a.stats()).peers.every((peer) => peer.pathMtu === 1500),
  )
  t.pass()
})

t.test('a broadcast reaches the containers of all nodes', async (t) => {
  const received = async (plane: TestPlane): Promise<number> =>
    (await plane.stats()).networks[0]?.receivedPackets ?? 0
  const before = [await received(b), await received(c)]
  await startLoad(a.container, 'broadcast', '10.0.5.255', 5353, 10).result
  await waitFor({ what: 'ten broadcasts on two nodes', timeoutMs: 30_000 }, async () => {
    const after = [await received(b), await received(c)]
    return after.every((count, index) => count >= (before[index] ?? 0) + 10)
  })
  const sent = (await a.stats()).networks[0]?.sentPackets ?? 0
  await startLoad(a.container, 'broadcast', '10.0.5.255', 5353, 20_000).result
  await waitFor(
    { what: 'dropped broadcasts', timeoutMs: 30_000 },
    async () => (await dropped(a, 'flood-limited')) > 0,
  )
  t.ok(
    ((await a.stats()).networks[0]?.sentPackets ?? 0) < sent + 2 * 20_000,
    'a broadcast flood is rate-limited',
  )
})

t.test('frames to a MAC address that is not in the table are dropped', async (t) => {
  const before = await dropped(a, 'unknown-destination')
  const neighbor = ['neigh', 'replace', '10.0.5.200', 'lladdr', '02:42:0a:00:05:c8', 'dev', 'eth0']
  a.run(['ip', ...neighbor])
  t.throws(() => a.run(['busybox', 'ping', '-c', '1', '-W', '1', '10.0.5.200']))
  t.ok((await dropped(a, 'unknown-destination')) > before)
})

t.test('frames with a spoofed IP or MAC address are dropped', async (t) => {
  const spoofedAddress = await dropped(a, 'spoofed-address')
  const spoofedMac = await dropped(a, 'spoofed-mac')
  a.run(['ip', 'addr', 'add', '10.0.5.99/24', 'dev', 'eth0'])
  t.throws(() => a.run(['busybox', 'ping', '-c', '1', '-W', '1', '-I', '10.0.5.99', c.address]))
  a.run(['ip', 'addr', 'del', '10.0.5.99/24', 'dev', 'eth0'])
  t.ok((await dropped(a, 'spoofed-address')) > spoofedAddress)
  a.run(['ip', 'link', 'set', 'eth0', 'address', '02:42:0a:00:05:0c'])
  t.throws(() => a.run(['busybox', 'ping', '-c', '1', '-W', '1', c.address]))
  a.run(['ip', 'link', 'set', 'eth0', 'address', a.mac])
  t.ok((await dropped(a, 'spoofed-mac')) > spoofedMac)
  t.match(ping(a, c.address), allArrive)
})

t.test('keys are renewed without packet loss', async (t) => {
  const before = (await a.stats()).peers.map((peer) => peer.handshakes)
  t.match(ping(a, b.address, 60), allArrive)
  const after = (await a.stats()).peers.map((peer) => peer.handshakes)
  t.ok(after.every((count, index) => count > (before[index] ?? 0)))
})

t.test(
  'traffic falls back to TCP while UDP is blocked, and returns to UDP afterwards',
  async (t) => {
    for (const way of ['INPUT', 'OUTPUT']) iptables(b, '-I', way, '-p', 'udp', '-j', 'DROP')
    await waitForPath(a, b, 'tcp')
    await waitForPath(b, a, 'tcp')
    t.match(ping(a, b.address), allArrive)
    const [sent, received] = await transfer(a, b, 8)
    t.same(received, sent)
    for (const way of ['INPUT', 'OUTPUT']) iptables(b, '-D', way, '-p', 'udp', '-j', 'DROP')
    await waitForPath(a, b, 'udp')
    t.match(ping(a, b.address), allArrive)
  },
)

t.test('a manager relays traffic between two nodes that cannot reach each other', async (t) => {
  iptables(b, '-I', 'INPUT', '-s', a.host.address, '-j', 'DROP')
  await waitForPath(a, b, 'relay')
  await waitForPath(b, a, 'relay')
  t.match(ping(a, b.address), allArrive)
  const [sent, received] = await transfer(a, b, 8)
  t.same(received, sent)
  iptables(b, '-D', 'INPUT', '-s', a.host.address, '-j', 'DROP')
  await waitForPath(a, b, 'udp')
  t.match(ping(b, a.address), allArrive)
})

t.test('peers follow a node that changes its address', async (t) => {
  const { namespace } = b.host
  const ip = (...words: readonly string[]): void =>
    void spawnSync('ip', ['-n', namespace, ...words])
  ip('addr', 'add', '10.99.0.77/24', 'dev', 'eth0')
  ip('addr', 'del', `${b.host.address}/24`, 'dev', 'eth0')
  ip('addr', 'add', '10.99.0.77/24', 'dev', 'eth0')
  ip('route', 'replace', 'default', 'via', '10.99.0.1')
  await waitFor({ what: 'ping after the move', timeoutMs: 10_000 }, () =>
    allArrive.test(ping(b, a.address)),
  )
  const { peers } = await a.stats()
  t.equal(peers.find((peer) => peer.id === b.id)?.address, '10.99.0.77:4789')
})

t.test('a data plane that is killed and restarted reconnects quickly over IPv6', async (t) => {
  c.kill()
  // The restarted plane knows only the IPv6 addresses of its peers, and they must switch to IPv6
  // too. UDP over IPv4 is dropped, because a handshake that a peer sends during the restart would
  // move the plane back to IPv4.
  iptables(c, '-I', 'INPUT', '-p', 'udp', '-j', 'DROP')
  t.teardown(() => iptables(c, '-D', 'INPUT', '-p', 'udp', '-j', 'DROP'))
  await c.startPlane()
  const started = performance.now()
  const nodes = planes.map((plane) => ({ ...plane.node, addresses: [plane.host.address6] }))
  const change = { set: planes.map((plane) => plane.endpoint), removed: [], isComplete: true }
  await c.order({ type: 'nodes', nodes })
  await c.order({ type: 'endpoints', vni: planeVni, change })
  await waitFor({ what: 'ping after the restart', timeoutMs: 10_000, everyMs: 20 }, () =>
    allArrive.test(c.run(['busybox', 'ping', '-c', '1', '-W', '1', a.address])),
  )
  t.comment(`after ${Math.round(performance.now() - started)} ms`)
  // On a busy machine, the first ping may have used TCP.
  await waitFor({ what: 'UDP path over IPv6', timeoutMs: 30_000 }, async () =>
    (await c.stats()).peers.some(({ id, address }) => id === a.id && address === '[fd99::11]:4789'),
  )
  await waitFor({ what: 'IPv6 from the other side', timeoutMs: 30_000 }, async () =>
    (await a.stats()).peers.some((peer) => peer.address === '[fd99::13]:4789'),
  )
})

t.test('a removed node is disconnected immediately', async (t) => {
  const nodes = planes.filter((plane) => plane !== b).map((plane) => plane.node)
  await a.order({ type: 'nodes', nodes })
  t.throws(() => a.run(['busybox', 'ping', '-c', '1', '-W', '1', b.address]))
  const { peers } = await a.stats()
  t.notOk(peers.some((peer) => peer.id === b.id))
  await introduce(planes)
  await waitForPath(a, b, 'udp')
  t.match(ping(a, b.address), allArrive)
})

t.test('closing a data plane removes its TAP device', async (t) => {
  await Promise.all(planes.map((plane) => plane.close()))
  const links = spawnSync('ip', ['-n', a.host.namespace, 'link'], { encoding: 'utf8' }).stdout
  t.notMatch(links, 'st0')
})
