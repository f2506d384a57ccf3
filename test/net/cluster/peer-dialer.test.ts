// Tests that concurrent callers share one dial, and that failed dials are retried with backoff.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { PeerConnections } from '../../../net/cluster/peer-connections.ts'
import { type DialedMember, PeerDialer } from '../../../net/cluster/peer-dialer.ts'
import { createSendQueue } from '../../../net/wire/send-queue.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'
import { connectPeer } from './memory-connection.ts'

const address = { host: '192.0.2.1', port: 2377 }

function makeDialer() {
  const clock = manualClock()
  const closing = new AbortController()
  const connections = new PeerConnections(nodeIdOf(2))
  const sendQueue = createSendQueue()
  const dials: number[] = []
  const peer = { isReachable: false, handshakeMs: 0 }
  const dialMember = async ({ connectionClass, timeoutMs }: DialedMember) => {
    dials.push(clock.steadyMs())
    if (peer.handshakeMs > 0) {
      await new Promise<void>((done) => clock.after(Math.min(timeoutMs, peer.handshakeMs), done))
      if (peer.handshakeMs > timeoutMs) throw new CodedError('timeout', 'no handshake')
    }
    if (!peer.isReachable) throw new CodedError('unavailable', 'connection refused')
    const { connection } = await connectPeer(clock, { number: 2, isDialer: true, connectionClass })
    connections.add(connection, () => nodeIdOf(1))
    dialer.connected()
    return connection
  }
  const dialer: PeerDialer = new PeerDialer({
    nodeId: nodeIdOf(2),
    connections,
    sendQueue,
    clock,
    signal: closing.signal,
    log: () => {},
    dialMember: (_address, want) => dialMember(want),
  })
  sendQueue.wake = () => dialer.dialForMessages()
  /** Advances the clock in small steps, and lets promises run between the steps. */
  const pass = async (ms: number): Promise<void> => {
    for (let passed = 0; passed < ms; passed += 50) {
      clock.advance(50)
      await new Promise((resolve) => setImmediate(resolve))
    }
  }
  return { clock, connections, dialer, dials, pass, peer, sendQueue }
}

t.test('concurrent callers share one dial and its connection', async (t) => {
  const { dialer, dials, peer } = makeDialer()
  peer.isReachable = true
  await t.rejects(dialer.connect('control'), { message: /its address is not known/ })
  dialer.setAddresses([address])
  const [one, two] = await Promise.all([dialer.connect('control'), dialer.connect('control')])
  t.equal(one, two)
  t.equal(await dialer.connect('control'), one)
  t.equal(dials.length, 1)
  t.not(await dialer.connect('bulk'), one, 'each class has its own')
})

t.test('while messages are queued, the delay between dials grows to 5 s', async (t) => {
  const { dialer, dials, pass, peer, sendQueue } = makeDialer()
  dialer.setAddresses([address])
  await pass(10_000)
  t.same(dials, [], 'nothing is dialed while the queue is empty')
  sendQueue.push('note', 1)
  await pass(60_000)
  const pauses = dials.slice(1).map((atMs, index) => atMs - (dials[index] ?? 0))
  t.ok((pauses[0] ?? 0) <= 100, `the first is short: ${pauses[0]}`)
  t.same(
    pauses,
    pauses.toSorted((left, right) => left - right),
  )
  t.equal(pauses.at(-1), 2_500, 'the jitter halves the delay')
  await t.rejects(dialer.connect('control'), {
    code: 'unavailable',
    message: `node ${nodeIdOf(2)}: connection refused`,
    detail: { isUnsent: true },
  })
  const before = dials.length
  peer.isReachable = true
  dialer.setAddresses([{ ...address, port: 1 }])
  await pass(50)
  t.equal(dials.length, before + 1, 'a new address is tried at once')
})

t.test('a connection that fails immediately counts as a failed dial', async (t) => {
  const { clock, connections, dialer, dials, peer } = makeDialer()
  peer.isReachable = true
  dialer.setAddresses([address])
  const lost = new CodedError('unavailable', 'cut')
  const first = await dialer.connect('control')
  connections.delete(first)
  dialer.disconnected(first, lost)
  await t.rejects(dialer.connect('control'), { message: /cut/ })
  clock.advance(100)
  const second = await dialer.connect('control')
  clock.advance(5_000)
  connections.delete(second)
  dialer.disconnected(second, lost)
  await dialer.connect('control')
  t.equal(dials.length, 3, 'a long-lived connection does not count as a failed dial')
})

t.test('a found address is dialed after the recorded one, and never replaces it', async (t) => {
  const { dialer } = makeDialer()
  const found = { host: '192.0.2.9', port: 2377 }
  dialer.setFoundAddresses([found])
  dialer.setAddresses([address])
  t.same(dialer.addresses, [address, found])
  dialer.setFoundAddresses([address])
  t.same(dialer.addresses, [address])
})

t.test('a dial that waits for an outdated address starts again with the new one', async (t) => {
  const clock = manualClock()
  const connections = new PeerConnections(nodeIdOf(2))
  const dialer = new PeerDialer({
    nodeId: nodeIdOf(2),
    connections,
    sendQueue: createSendQueue(),
    clock,
    signal: new AbortController().signal,
    log: () => {},
    dialMember: async ({ host }, { signal, connectionClass }) => {
      if (host === address.host) {
        await new Promise((resolve) => signal.addEventListener('abort', resolve))
        throw new CodedError('unavailable', 'cancelled')
      }
      return (await connectPeer(clock, { number: 2, isDialer: true, connectionClass })).connection
    },
  })
  dialer.setAddresses([address])
  const connecting = dialer.connect('control')
  dialer.setAddresses([{ host: '192.0.2.9', port: 2377 }])
  t.ok((await connecting).mux.isUsable)
})

t.test('reach replaces a connection only if it does not respond', async (t) => {
  const { clock, connections, dialer, dials, pass, peer } = makeDialer()
  peer.isReachable = true
  dialer.setAddresses([address])
  const { connection, deliver } = await connectPeer(clock, { number: 2, isDialer: true })
  connections.add(connection, () => nodeIdOf(1))
  await Promise.all([dialer.reach(), deliver().then(() => pass(3_000))])
  t.ok(connection.mux.isUsable)
  t.equal(dials.length, 0)
  await Promise.all([dialer.reach(), pass(3_000)])
  t.notOk(connection.mux.isUsable)
  t.equal(dials.length, 1)
})

t.test('the timeout of a handshake grows until a slow machine meets it', async (t) => {
  const { connections, dialer, dials, pass, peer, sendQueue } = makeDialer()
  Object.assign(peer, { isReachable: true, handshakeMs: 13_000 })
  dialer.setAddresses([address])
  sendQueue.push('note', 1)
  await pass(35_000)
  t.ok(connections.usable('control'))
  t.equal(dials.length, 3)
  void dialer.connect('bulk')
  await pass(15_000)
  t.ok(connections.usable('bulk'), 'the next dial succeeds immediately')
})

t.test('a connection that is closed right away does not reset the backoff', async (t) => {
  const { clock, connections, dialer, peer } = makeDialer()
  peer.isReachable = true
  dialer.setAddresses([address])
  const lost = new CodedError('unavailable', 'cut')
  for (const error of [lost, lost, lost, undefined, lost]) {
    clock.advance(5_000)
    const connection = await dialer.connect('control')
    connections.delete(connection)
    dialer.disconnected(connection, error)
  }
  clock.advance(300)
  await t.rejects(dialer.connect('control'), { code: 'unavailable' })
})
