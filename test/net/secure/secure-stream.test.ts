// Tests which peers the handshake accepts, and how a secure stream handles modified, replayed,
// reordered and truncated data.

import type { Duplex } from 'node:stream'
import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { signSuccession } from '../../../net/secure/certificate.ts'
import { makeExchangeKeys } from '../../../net/secure/crypto.ts'
import {
  createInitiator,
  type HandshakeResponderOptions,
  type InitiatorOptions,
} from '../../../net/secure/handshake.ts'
import { clusterDigest, type JoinToken } from '../../../net/secure/join-token.ts'
import { encodeUnit } from '../../../net/secure/records.ts'
import { acceptSecure, dialSecure, type SecureStream } from '../../../net/secure/secure-stream.ts'
import { aesFeature } from '../../../net/wire/messages.ts'
import { Mux, muxLimits, type RecordLink } from '../../../net/wire/mux.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'
import { type ManualClock, manualClock, memoryPipe } from '../../support/memory-net.ts'

const cluster = makeClusterKeys()
const stranger = makeClusterKeys('d')
const secret = 's'.repeat(25)
const token: JoinToken = { digest: clusterDigest(cluster.key.publicKey), secret, addresses: [] }

const dialer: InitiatorOptions = {
  type: 'member',
  identity: cluster.identity(2),
  trust: cluster.trust,
  lane: 'bulk',
}
const guest: InitiatorOptions = { type: 'guest', keys: makeExchangeKeys(), token }
const host: HandshakeResponderOptions = {
  identity: cluster.identity(1),
  trust: cluster.trust,
  admitGuest: (given) => {
    if (given === secret) return 'worker'
    throw new CodedError('invalid-argument', 'A valid join token is necessary')
  },
}

interface Meeting {
  readonly clock: ManualClock
  readonly pipe: readonly [Duplex, Duplex]
  readonly dialed: Promise<SecureStream>
  readonly accepted: Promise<SecureStream>
}

/** Starts the handshake on both ends of an in-memory pipe. */
function meet(initiator: InitiatorOptions, responder: HandshakeResponderOptions): Meeting {
  const clock = manualClock()
  const pipe = memoryPipe()
  const dialed = dialSecure(pipe[0], initiator, { timers: clock })
  const accepted = acceptSecure(pipe[1], responder, { timers: clock })
  dialed.catch(() => {})
  accepted.catch(() => {})
  return { clock, pipe, dialed, accepted }
}

interface Heard {
  readonly records: string[]
  readonly closed: Promise<CodedError | undefined>
}

function hear(stream: SecureStream): Heard {
  const records: string[] = []
  const { promise, resolve } = Promise.withResolvers<CodedError | undefined>()
  stream.listen({
    onRecord: (plain) => records.push(new TextDecoder().decode(plain)),
    onClose: resolve,
  })
  return { records, closed: promise }
}

const say = (stream: SecureStream, text: string): void =>
  stream.send(new TextEncoder().encode(text), () => {})

t.test('two members authenticate each other and exchange records', async (t) => {
  const { dialed, accepted } = meet(dialer, host)
  const [there, here] = [await dialed, await accepted]
  t.match(there.peer, { type: 'member', role: 'manager', incarnation: '1.1' })
  t.match(here.peer, { type: 'member', role: 'manager', incarnation: '2.1', lane: 'bulk' })
  const [heardThere, heardHere] = [hear(there), hear(here)]
  say(there, 'knock')
  say(here, 'come in')
  say(there, 'thanks')
  there.close()
  t.equal(await heardHere.closed, undefined)
  t.equal(await heardThere.closed, undefined)
  t.same([heardHere.records, heardThere.records], [['knock', 'thanks'], ['come in']])
})

for (const features of [[aesFeature], []]) {
  const name = features.length > 0 ? 'switch to AES' : 'keep ChaCha20 if one of them lacks AES'
  t.test(`two agents ${name} without losing data`, async (t) => {
    const { clock, dialed, accepted } = meet(dialer, host)
    const streams = [await dialed, await accepted] as const
    const turns: string[] = []
    const muxes = streams.map((stream, side) => {
      const link: RecordLink = {
        send: (record, onSent) => stream.send(record, onSent),
        close: () => stream.close(),
        listen: (listener) => stream.listen(listener),
        destroy: () => stream.destroy(),
        useAes: (direction) => {
          turns.push(`${side} ${direction}`)
          stream.useAes(direction)
        },
      }
      const own = { versionMin: 1, versionMax: 1, agentVersion: 'test', ...muxLimits }
      const mux = new Mux({
        link,
        isDialer: side === 0,
        timers: clock,
        hello: { ...own, features: side === 0 ? [aesFeature] : features },
        handlers: {
          onOpen: () => {},
          onMessage: () => {},
          onStream: () => {},
          onLeave: () => {},
          onRequest: async (_kind, body) => body,
          onClose: () => {},
          onFault: (error) => t.fail(String(error)),
        },
      })
      mux.start()
      return mux
    })
    const sizes = [0, 10, 20_000, 300_000]
    const asked = muxes.flatMap((mux) =>
      sizes.map((size) => mux.request('echo', 'x'.repeat(size), { timeoutMs: 60_000 })),
    )
    const lengths = (await Promise.all(asked)).map((text) => String(text).length)
    t.same(lengths, [...sizes, ...sizes])
    const all = ['0 receive', '0 send', '1 receive', '1 send']
    t.same(turns.sort(), features.length > 0 ? all : [])
    for (const mux of muxes) mux.destroy()
  })
}

t.test('a newcomer is accepted with its token, and the responder learns its key', async (t) => {
  const { dialed, accepted } = meet(guest, host)
  t.match((await dialed).peer, { type: 'member', role: 'manager' })
  t.same((await accepted).peer, {
    type: 'guest',
    key: guest.keys.publicKey,
    role: 'worker',
    secret,
  })
})

const worker = cluster.identity(3, { role: 'worker' })
const impostor = { ...cluster.identity(2), certificate: cluster.identity(4).certificate }
const withoutThree = {
  ...cluster.trust,
  roleOf: () => undefined,
}

const refusals: readonly {
  readonly name: string
  readonly initiator?: InitiatorOptions
  readonly responder?: HandshakeResponderOptions
  readonly dialed: { readonly code: string; readonly message: RegExp }
  /** The responder's expected error. If it is absent, any error is accepted. */
  readonly accepted?: { readonly code: string; readonly message: RegExp }
}[] = [
  {
    name: 'a member of another cluster, which disconnects before sending its certificate',
    initiator: { ...dialer, identity: stranger.identity(2), trust: stranger.trust },
    dialed: { code: 'permission-denied', message: /signed by another cluster/ },
    accepted: { code: 'unavailable', message: /closed the connection/ },
  },
  {
    name: 'an initiator that trusts this cluster but has a certificate of another cluster',
    initiator: { ...dialer, identity: stranger.identity(2) },
    dialed: { code: 'permission-denied', message: /belongs to cluster 0+c, not to 0+d/ },
  },
  {
    name: 'a node that was removed',
    responder: { ...host, trust: withoutThree },
    dialed: { code: 'not-a-member', message: /node 0+2 is not a member .*join --readmit/ },
    accepted: { code: 'not-a-member', message: /not a member/ },
  },
  {
    name: 'a responder that was removed',
    initiator: { ...dialer, trust: withoutThree },
    dialed: { code: 'permission-denied', message: /node 0+1 is not a member/ },
    accepted: { code: 'unavailable', message: /closed the connection/ },
  },
  {
    name: "another's certificate",
    initiator: { ...dialer, identity: impostor },
    dialed: { code: 'permission-denied', message: /not for the peer's key/ },
    accepted: { code: 'permission-denied', message: /not for the peer's key/ },
  },
  {
    name: "a responder with another node's certificate",
    responder: { ...host, identity: impostor },
    dialed: { code: 'permission-denied', message: /not for the peer's key/ },
  },
  {
    name: 'a responder with an unexpected node ID',
    initiator: { ...dialer, nodeId: nodeIdOf(9) },
    dialed: { code: 'unavailable', message: /belongs to node 0+1, not 0+9/ },
  },
  {
    name: 'a worker where a manager was expected',
    responder: { ...host, identity: worker },
    dialed: { code: 'unavailable', message: /which is a worker, not a manager/ },
  },
  {
    name: 'a newcomer at the address of a worker',
    initiator: guest,
    responder: { ...host, identity: worker },
    dialed: { code: 'not-a-manager', message: /join at the address of a manager/ },
  },
  {
    name: 'a token of another cluster, whose secret is never sent',
    initiator: { ...guest, token: { ...token, digest: new Uint8Array(32) } } as InitiatorOptions,
    dialed: {
      code: 'bad-request',
      message: /^remote CA does not match fingerprint. Expected: 0{64}$/,
    },
    accepted: { code: 'unavailable', message: /closed the connection/ },
  },
  {
    name: 'a token with another secret',
    initiator: { ...guest, token: { ...token, secret: 'x'.repeat(25) } } as InitiatorOptions,
    dialed: { code: 'invalid-argument', message: /^A valid join token is necessary$/ },
    accepted: { code: 'invalid-argument', message: /valid join token/ },
  },
]

for (const { name, initiator = dialer, responder = host, ...want } of refusals) {
  t.test(`refused: ${name}`, async (t) => {
    const { dialed, accepted, pipe } = meet(initiator, responder)
    await t.rejects(dialed, want.dialed)
    if (want.accepted === undefined) await t.rejects(accepted)
    else await t.rejects(accepted, want.accepted)
    t.ok(pipe[0].destroyed && pipe[1].destroyed, 'both sockets are closed')
  })
}

t.test('a node that was offline follows the chain to the new cluster key', async (t) => {
  const next = makeClusterKeys('c')
  const successions = [signSuccession(cluster.key.privateKey, next.key.publicKey)]
  const renewed = { ...next.identity(1), successions }
  const trust = { ...next.trust, clusterKeys: () => [next.key.publicKey, cluster.key.publicKey] }
  const { dialed, accepted } = meet(dialer, { ...host, identity: renewed, trust })
  t.match((await dialed).peer, { clusterKey: next.key.publicKey })
  t.match((await accepted).peer, { type: 'member', clusterKey: next.key.publicKey })
  const compromised = { ...host, identity: { ...renewed, successions: [] }, trust }
  await t.rejects(meet(dialer, compromised).dialed, { code: 'permission-denied' })
})

t.test('a replaced cluster key is valid for known members but not for newcomers', async (t) => {
  const next = makeClusterKeys('c')
  const successions = [signSuccession(cluster.key.privateKey, next.key.publicKey)]
  const identity = { ...next.identity(1), successions }
  const clusterKeys = () => [next.key.publicKey, cluster.key.publicKey]
  const hostWho = (role: 'worker' | 'newcomer'): HandshakeResponderOptions => ({
    ...host,
    identity,
    trust: { clusterKeys, roleOf: () => role },
  })
  const known = await meet(dialer, hostWho('worker')).accepted
  t.match(known.peer, { type: 'member', role: 'worker' })
  const { dialed } = meet(dialer, hostWho('newcomer'))
  await t.rejects(dialed, { code: 'not-a-member' })
  const identityAnew = { ...next.identity(2), successions }
  const trust = { ...next.trust, clusterKeys }
  const anew = meet({ ...dialer, identity: identityAnew, trust }, hostWho('newcomer'))
  t.match((await anew.accepted).peer, { type: 'member', role: 'newcomer' })
})

t.test('a handshake with a silent or stalled peer times out after 5 s', async (t) => {
  const clock = manualClock()
  const [silent, ours] = memoryPipe()
  const accepted = acceptSecure(ours, host, { timers: clock })
  silent.write(new Uint8Array([0]))
  clock.advance(4_999)
  t.notOk(ours.destroyed)
  clock.advance(1)
  await t.rejects(accepted, { code: 'timeout', message: 'no handshake within 5 s' })
  t.ok(ours.destroyed)

  const [, near] = memoryPipe()
  const dialed = dialSecure(near, dialer, { timers: clock })
  clock.advance(5_000)
  await t.rejects(dialed, { code: 'timeout' })
  t.ok(near.destroyed)
})

const garbage: readonly { readonly name: string; readonly bytes: Uint8Array }[] = [
  { name: 'HTTP', bytes: new TextEncoder().encode('GET / HTTP/1.1\r\n\r\n') },
  { name: 'TLS', bytes: new Uint8Array([0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc]) },
  { name: 'a message that is too short', bytes: encodeUnit(new Uint8Array(31)) },
  { name: 'a key of low order', bytes: encodeUnit(new Uint8Array(32)) },
  { name: 'a message of 64 KiB', bytes: encodeUnit(new Uint8Array(65_535)) },
]
for (const { name, bytes } of garbage) {
  t.test(`${name} gets no response`, async (t) => {
    const [far, near] = memoryPipe()
    const answer: Uint8Array[] = []
    far.on('data', (chunk: Uint8Array) => answer.push(chunk))
    const accepted = acceptSecure(near, host, { timers: manualClock() })
    far.write(bytes)
    await t.rejects(accepted, { code: 'bad-request' })
    t.ok(near.destroyed)
    t.same(answer, [])
  })
}

t.test('a recorded handshake cannot be replayed', async (t) => {
  const { dialed, accepted, pipe } = meet(dialer, host)
  const recorded: Buffer[] = []
  const write = pipe[0].write.bind(pipe[0])
  pipe[0].write = ((chunk: Uint8Array, done: () => void) => {
    recorded.push(Buffer.from(chunk))
    return write(chunk, done)
  }) as (typeof pipe)[0]['write']
  await Promise.all([dialed, accepted])
  // The first message was sent before recording began, so a new first message replaces it.
  const first = encodeUnit(createInitiator(dialer).first())
  const [far, near] = memoryPipe()
  const again = acceptSecure(near, host, { timers: manualClock() })
  far.resume()
  far.write(Buffer.concat([first, ...recorded]))
  await t.rejects(again, { code: 'bad-request', message: /does not decrypt/ })
})

const tampers: readonly {
  readonly name: string
  readonly change: (units: readonly Buffer[]) => readonly Buffer[]
  readonly heard: readonly string[]
  readonly error: { readonly code: string; readonly message: RegExp }
}[] = [
  {
    name: 'changed',
    change: (units) =>
      units.map((unit, at) => {
        if (at === 1) unit[unit.length - 1] = (unit.at(-1) ?? 0) ^ 1
        return unit
      }),
    heard: ['zero'],
    error: { code: 'bad-request', message: /does not decrypt/ },
  },
  {
    name: 'replayed',
    change: ([zero, ...rest]) => (zero === undefined ? [] : [zero, zero, ...rest]),
    heard: ['zero'],
    error: { code: 'bad-request', message: /is out of order/ },
  },
  {
    name: 'reordered',
    change: (units) => units.toReversed(),
    heard: [],
    error: { code: 'bad-request', message: /is out of order/ },
  },
  {
    name: 'dropped',
    change: (units) => units.slice(1),
    heard: [],
    error: { code: 'bad-request', message: /is out of order/ },
  },
  {
    name: 'truncated',
    change: (units) => units.map((unit, at) => (at === 2 ? unit.subarray(0, 5) : unit)),
    heard: ['zero', 'one'],
    error: { code: 'unavailable', message: /the connection was closed unexpectedly/ },
  },
]
for (const { name, change, heard: wantHeard, error } of tampers) {
  t.test(`a stream whose records were ${name} is closed with the reason`, async (t) => {
    const { dialed, accepted, pipe } = meet(dialer, host)
    const [there, here] = [await dialed, await accepted]
    const held: Buffer[] = []
    const write = pipe[0].write.bind(pipe[0])
    pipe[0].write = ((chunk: Uint8Array) => held.push(Buffer.from(chunk)) > 0) as typeof write
    for (const text of ['zero', 'one', 'two']) say(there, text)
    const heard = hear(here)
    for (const unit of change(held)) write(unit)
    pipe[0].push(null)
    setImmediate(() => pipe[0].end())
    t.match(await heard.closed, error)
    t.same(heard.records, wantHeard)
    t.ok(pipe[1].destroyed)
  })
}

t.test('the socket is not read until a listener is attached', async (t) => {
  const { dialed, accepted, pipe } = meet(dialer, host)
  const [there, here] = [await dialed, await accepted]
  for (let count = 0; count < 100; count++) there.send(new Uint8Array(60_000), () => {})
  await new Promise((resolve) => setImmediate(resolve))
  t.ok(pipe[0].writableLength > 5_000_000, 'unread data stays buffered at the writer')
  const heard = hear(here)
  there.close()
  t.equal(await heard.closed, undefined)
  t.equal(heard.records.length, 100)
})

t.test('a graceful close completes after 2 s if the peer does not respond', async (t) => {
  const { dialed, accepted, clock, pipe } = meet(dialer, host)
  const there = await dialed
  await accepted
  const heard = hear(there)
  there.close()
  clock.advance(2_000)
  t.equal(await heard.closed, undefined)
  t.ok(pipe[0].destroyed)
})
