// Tests that two nodes that know each other's keys establish a session, and that other nodes get no
// response.

import t from 'tap'
import type { NodeId } from '../../../core/base/id.ts'
import { Handshakes } from '../../../net/overlay/handshakes.ts'
import type { HandshakeRoute, TaggedNode } from '../../../net/overlay/plane-messages.ts'
import type { SessionKeys } from '../../../net/overlay/session.ts'
import { type KeyPair, makeExchangeKeys } from '../../../net/secure/crypto.ts'

const route: HandshakeRoute = { type: 'udp', host: '10.0.0.1', port: 1 }

interface Side {
  readonly node: TaggedNode
  readonly handshakes: Handshakes
  readonly sent: Uint8Array[]
  readonly keys: { readonly peer: string; readonly keys: SessionKeys }[]
}

let now = 0

/** A clock that produces the timestamp 0, which older agents send. */
const noClock = (): number => -500

interface SideOptions {
  readonly hasAes?: boolean
  readonly keys?: KeyPair
  readonly nowMs?: () => number
}

function side(name: string, options: SideOptions = {}): Side {
  const { hasAes = true, keys: own = makeExchangeKeys(), nowMs = () => now } = options
  const id = name as NodeId
  const tag = name.charCodeAt(0)
  const sent: Uint8Array[] = []
  const keys: { peer: string; keys: SessionKeys }[] = []
  const handshakes = new Handshakes({
    ownTag: tag,
    keys: () => own,
    hasAes,
    steadyMs: () => now,
    nowMs,
    send: (_peer, bytes) => void sent.push(bytes),
    onKeys: (peer, made) => void keys.push({ peer, keys: made }),
  })
  const node = {
    id,
    tag,
    key: own.publicKey,
    hasAes,
    addresses: [],
    port: 1,
    isManager: false,
    isDown: false,
  }
  return { node, handshakes, sent, keys }
}

function pair(options: { hasAes?: boolean } = {}): readonly [Side, Side] {
  const [a, b] = [side('a'), side('b', options)]
  for (const one of [a, b]) one.handshakes.setNodes([a.node, b.node])
  return [a, b]
}

const last = (list: readonly Uint8Array[]): Uint8Array => list.at(-1) ?? new Uint8Array(0)

for (const { hasAes, cipher } of [
  { hasAes: true, cipher: 'aes-256-gcm' },
  { hasAes: false, cipher: 'chacha20-poly1305' },
]) {
  t.test(`two nodes agree on ${cipher}`, async (t) => {
    const [a, b] = pair({ hasAes })
    a.handshakes.request('b')
    b.handshakes.receive(last(a.sent), route)
    a.handshakes.receive(last(b.sent), route)
    const [ours, theirs] = [a.keys[0]?.keys, b.keys[0]?.keys]
    t.equal(ours?.cipher, cipher)
    t.equal(theirs?.cipher, cipher)
    t.same(ours?.sendKey, theirs?.receiveKey)
    t.same(ours?.receiveKey, theirs?.sendKey)
    t.equal(ours?.localIndex, theirs?.remoteIndex)
    t.equal(ours?.remoteIndex, theirs?.localIndex)
    t.same([ours?.isInitiator, theirs?.isInitiator], [true, false])
  })
}

t.test('a node that is not in the table gets no response', async (t) => {
  const [a, b] = pair()
  const unknown = side('c')
  unknown.handshakes.setNodes([b.node])
  unknown.handshakes.request('b')
  b.handshakes.receive(last(unknown.sent), route)
  t.same([b.sent.length, b.keys.length], [0, 0])
  b.handshakes.setNodes([])
  a.handshakes.request('b')
  b.handshakes.receive(last(a.sent), route)
  t.same([b.sent.length, b.keys.length], [0, 0], 'a removed node gets no response')
})

t.test('a flood of forged hellos does not lock out other nodes', async (t) => {
  const [a, b, c] = [side('a'), side('b'), side('c')]
  for (const one of [a, b, c]) one.handshakes.setNodes([a.node, b.node, c.node])
  const impostor = side('a')
  impostor.handshakes.setNodes([b.node])
  impostor.handshakes.request('b')
  const elsewhere: HandshakeRoute = { type: 'udp', host: '10.0.0.66', port: 1 }
  for (let count = 0; count < 4_000; count++) b.handshakes.receive(last(impostor.sent), elsewhere)
  t.equal(b.sent.length, 0)
  c.handshakes.request('b')
  b.handshakes.receive(last(c.sent), elsewhere)
  t.equal(b.sent.length, 1, 'another node at the same address gets a response')
  a.handshakes.request('b')
  b.handshakes.receive(last(a.sent), route)
  t.equal(b.sent.length, 2, 'the real node at its own address gets a response')
  now += 2_000
  // The forged hellos now have a new source address each.
  for (let count = 0; count < 4_000; count++) {
    const forged = { type: 'udp', host: `10.1.${count >> 8}.${count & 255}`, port: 1 } as const
    b.handshakes.receive(last(impostor.sent), forged)
  }
  c.handshakes.request('b')
  b.handshakes.receive(last(c.sent), route)
  t.equal(b.sent.length, 2, 'the UDP budget is exhausted')
  b.handshakes.receive(last(c.sent), { type: 'tcp', link: 1, host: '10.0.0.3' })
  t.equal(b.sent.length, 3, 'a hello over TCP still gets a response')
})

t.test('a replayed hello creates no new keys', async (t) => {
  for (const nowMs of [() => now, noClock]) {
    now += 60_000
    const [a, b] = [side('a', { nowMs }), side('b')]
    for (const one of [a, b]) one.handshakes.setNodes([a.node, b.node])
    a.handshakes.request('b')
    const hello = last(a.sent)
    for (let count = 0; count < 10; count++) b.handshakes.receive(hello, route)
    t.equal(b.keys.length, 1)
    t.same([...new Set(b.sent.map(String))].length, 1, 'every copy gets the same response')
    for (const answer of b.sent) a.handshakes.receive(answer, route)
    t.equal(a.keys.length, 1)
    now += 60_000
    a.handshakes.request('b')
    const newer = last(a.sent)
    b.handshakes.receive(newer, route)
    t.equal(b.keys.length, 2, 'a new hello creates new keys')
    for (let count = 0; count < 50; count++) {
      now += 100
      b.handshakes.receive(hello, route)
      b.handshakes.receive(newer, route)
    }
    t.ok(b.keys.length < 10, `old hellos are rate-limited: ${b.keys.length - 2} in 5 s`)
  }
})

t.test('a node whose clock was set back gets a response', async (t) => {
  let date = 1_800_000_000_000
  const [a, b] = [side('a', { nowMs: () => date }), side('b')]
  for (const one of [a, b]) one.handshakes.setNodes([a.node, b.node])
  for (let count = 1; count <= 3; count++) {
    now += 60_000
    date -= 86_400_000
    a.handshakes.request('b')
    b.handshakes.receive(last(a.sent), route)
    a.handshakes.receive(last(b.sent), route)
    t.same([a.keys.length, b.keys.length], [count, count])
  }
})

t.test('a node whose key differs from the table gets no response', async (t) => {
  const [a, b] = pair()
  const impostor = side('a')
  impostor.handshakes.setNodes([b.node])
  impostor.handshakes.request('b')
  b.handshakes.receive(last(impostor.sent), route)
  t.same([b.sent.length, b.keys.length], [0, 0])
  void a
})

t.test('a modified hello or welcome is rejected', async (t) => {
  now += 60_000
  const [a, b] = pair()
  a.handshakes.request('b')
  const hello = last(a.sent)
  for (let bit = 0; bit < hello.length * 8; bit += 3) {
    const changed = Uint8Array.from(hello)
    changed[bit >> 3] = (changed[bit >> 3] ?? 0) ^ (1 << (bit & 7))
    now += 5
    b.handshakes.receive(changed, route)
  }
  t.equal(b.sent.length, 0)
  b.handshakes.receive(hello, route)
  const welcome = Uint8Array.from(last(b.sent))
  welcome[40] = (welcome[40] ?? 0) ^ 1
  a.handshakes.receive(welcome, route)
  t.equal(a.keys.length, 0)
})

t.test('a message with the wrong length or version is ignored', async (t) => {
  const [a, b] = pair()
  a.handshakes.request('b')
  const hello = last(a.sent)
  const versioned = Uint8Array.from(hello)
  versioned[1] = 2
  for (const bytes of [
    hello.slice(0, -1),
    new Uint8Array([...hello, 0]),
    new Uint8Array(0),
    versioned,
  ]) {
    b.handshakes.receive(bytes, route)
  }
  t.equal(b.sent.length, 0)
})

t.test('hellos to an unreachable peer are retried with backoff', async (t) => {
  const [a] = pair()
  const start = now
  for (; now < start + 120_000; now += 100) a.handshakes.request('b')
  t.ok(a.sent.length > 10 && a.sent.length < 40, `${a.sent.length} hellos in two minutes`)
})

t.test('a node that is down gets few hellos, and one as soon as it is back', async (t) => {
  const [a, b] = pair()
  a.handshakes.setNodes([{ ...b.node, isDown: true }])
  for (const start = now; now < start + 600_000; now += 100) a.handshakes.request('b')
  const count = a.sent.length
  t.ok(count < 25, `${count} hellos in ten minutes`)
  a.handshakes.setNodes([b.node])
  a.handshakes.request('b')
  t.equal(a.sent.length, count + 1)
})
