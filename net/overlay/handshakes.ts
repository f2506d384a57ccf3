// Performs the data plane's handshakes, which use the two-message Noise KK pattern with the static
// keys from the member table. The messages travel over any available path, and the resulting keys
// are passed to the data plane thread.
//
//   hello     1 | version | clock 2 | initiator's index 4 | its tag 6, clock 2 | noise(flags 1, index 4)
//   welcome   2 | version | zeros 2 | initiator's index 4 | zeros 8            | noise(flags 1, index 4)
//
// An index identifies a session at the receiving node. The responder uses the new keys only after
// it has received data encrypted with them. A node that is not in the table gets no response.
//
// An attacker can replay a captured hello. The timestamp in the header, which Noise authenticates,
// reveals old hellos:
//
//   same as the last hello    It gets the same response, because a hello arrives over several paths.
//   later timestamp           It gets a response.
//   earlier or no timestamp   It gets a rate-limited response, because the peer's clock may have been
//                             set back or the peer may run an older agent.

import { assert } from '../../core/base/assert.ts'
import { concatBytes } from '../../core/base/bytes.ts'
import { equal } from '../../core/base/equal.ts'
import { hasCode } from '../../core/base/error.ts'
import { encodeText } from '../../core/base/text.ts'
import { type KeyPair, makeRandomBytes } from '../secure/crypto.ts'
import { createNoise, type Noise, noiseKnownOverheadBytes } from '../secure/noise.ts'
import { HelloBudget } from './hello-budget.ts'
import type { HandshakeRoute, TaggedNode } from './plane-messages.ts'
import type { SessionKeys } from './session.ts'
import { datagramType, handshakeBytes, headerBytes, wireVersion } from './wire.ts'

const prologueText = encodeText('skep-overlay-1')
const payloadBytes = 5
const hasAesFlag = 1
/**
 * The resolution of the timestamp in a hello message. The interval between two hellos to the same
 * node is always longer than this resolution, so they have different timestamps.
 */
const clockMs = 500
/**
 * The minimum interval between responses to hello messages that an attacker might have replayed.
 * This interval is shorter than the retry interval `attemptMs`, so a retry from a real peer still
 * gets a response.
 */
const oldHelloMs = 800
/** The maximum number of hellos that await a response. Each takes about 300 bytes. */
const pendingMax = 4_096
const pendingMsMax = 10_000
const attemptMs = 900
const attemptMsMax = 4_000
/** A node that is down starts its own handshakes when it returns, and the managers announce it. */
const downAttemptMsMax = 60_000

export interface HandshakesOptions {
  readonly ownTag: number
  /**
   * Returns this node's static keys. It is called for every handshake, because nodes rotate their
   * keys.
   */
  readonly keys: () => KeyPair
  readonly hasAes: boolean
  readonly steadyMs: () => number
  /**
   * Returns the time in milliseconds since 1970. By default, the monotonic clock is used, which
   * starts again whenever the agent restarts.
   */
  readonly nowMs?: () => number
  /** Sends a message over the given route or, without a route, over all paths to the peer. */
  readonly send: (peer: string, bytes: Uint8Array, route?: HandshakeRoute) => void
  readonly onKeys: (peer: string, keys: SessionKeys, route: HandshakeRoute) => void
}

interface Pending {
  readonly peer: string
  readonly noise: Noise
  readonly sentMs: number
}

/** The most recent hello message that this node has answered for one peer. */
interface Answered {
  readonly hello: Uint8Array
  readonly welcome: Uint8Array
  /** The latest timestamp among all accepted hellos from this peer. */
  readonly clock: number
  readonly atMs: number
}

interface Attempts {
  readonly count: number
  readonly lastMs: number
}

export class Handshakes {
  readonly #options: HandshakesOptions
  #byId = new Map<string, TaggedNode>()
  #byTag = new Map<number, TaggedNode>()
  /** The hellos that await a response, keyed by session index. */
  readonly #pending = new Map<number, Pending>()
  readonly #attempts = new Map<string, Attempts>()
  readonly #answers = new Map<string, Answered>()
  readonly #budget: HelloBudget

  constructor(options: HandshakesOptions) {
    this.#options = options
    this.#budget = new HelloBudget(options.steadyMs)
    assert(
      handshakeBytes === headerBytes + noiseKnownOverheadBytes + payloadBytes,
      'messages are as long as the thread expects',
    )
  }

  setNodes(nodes: readonly TaggedNode[]): void {
    for (const { id, isDown } of nodes) {
      if (!isDown && this.#byId.get(id)?.isDown === true) this.#attempts.delete(id)
    }
    this.#byId = new Map(nodes.map((node) => [node.id, node]))
    this.#byTag = new Map(nodes.map((node) => [node.tag, node]))
    for (const peer of this.#attempts.keys()) if (!this.#byId.has(peer)) this.#attempts.delete(peer)
    for (const peer of this.#answers.keys()) if (!this.#byId.has(peer)) this.#answers.delete(peer)
    for (const [index, { peer }] of this.#pending) {
      if (!this.#byId.has(peer)) this.#pending.delete(index)
    }
  }

  /**
   * Starts a handshake with the peer. It is safe to call repeatedly, because attempts are spaced
   * with backoff.
   */
  request(peer: string): void {
    const node = this.#byId.get(peer)
    if (node === undefined || this.#pending.size >= pendingMax) return
    const nowMs = this.#options.steadyMs()
    const last = this.#attempts.get(peer) ?? { count: 0, lastMs: Number.NEGATIVE_INFINITY }
    const mostMs = node.isDown ? downAttemptMsMax : attemptMsMax
    const pauseMs = Math.min(mostMs, attemptMs * 2 ** Math.max(0, last.count - 6))
    if (nowMs - last.lastMs < pauseMs) return
    this.#attempts.set(peer, { count: last.count + 1, lastMs: nowMs })
    this.#sendHello(node)
  }

  /** Handles a received handshake message. Invalid messages are ignored. */
  receive(bytes: Uint8Array, route: HandshakeRoute): void {
    if (bytes.length !== handshakeBytes || bytes[1] !== wireVersion) return
    try {
      if (bytes[0] === datagramType.hello) this.#answer(bytes, route)
      else if (bytes[0] === datagramType.welcome) this.#finish(bytes, route)
    } catch (error) {
      // A message that fails authentication is silently dropped.
      if (!hasCode(error, 'bad-request')) throw error
    }
  }

  #sendHello(node: TaggedNode): void {
    const { steadyMs, nowMs = steadyMs, ownTag, keys, hasAes, send } = this.#options
    expire(this.#pending, steadyMs())
    const index = freshIndex(this.#pending)
    const clock = clockOf(nowMs())
    const header = writeHandshakeHeader({ type: datagramType.hello, index, tag: ownTag, clock })
    const noise = createNoise({
      side: 'initiator',
      staticKeys: keys(),
      knownPeersKey: node.key,
      prologue: concatBytes([prologueText, header]),
    })
    const bytes = concatBytes([header, noise.write(writePayload(hasAes, index))])
    this.#pending.set(index, { peer: node.id, noise, sentMs: steadyMs() })
    send(node.id, bytes)
  }

  #answer(hello: Uint8Array, route: HandshakeRoute): void {
    const view = viewOf(hello)
    const tag = view.getUint16(8) * 2 ** 32 + view.getUint32(10)
    const node = this.#byTag.get(tag)
    if (node === undefined) return
    const last = this.#answers.get(node.id)
    if (last !== undefined && equal(last.hello, hello)) {
      return this.#options.send(node.id, last.welcome, route)
    }
    const nowMs = this.#options.steadyMs()
    const clock = view.getUint16(2) * 2 ** 16 + view.getUint16(14)
    const mayBeOld = last !== undefined && clock <= last.clock
    if (mayBeOld && nowMs - last.atMs < oldHelloMs) return
    if (!this.#budget.take({ tag, route })) return
    const { welcome, keys } = this.#makeWelcome(node, hello) ?? {}
    if (welcome === undefined || keys === undefined) return
    const latest = Math.max(clock, last?.clock ?? 0)
    this.#answers.set(node.id, { hello, welcome, clock: latest, atMs: nowMs })
    // The session keys are installed before the response (welcome) is sent, because the peer can
    // start to use them as soon as it receives the response.
    this.#options.onKeys(node.id, keys, route)
    this.#options.send(node.id, welcome, route)
  }

  /** Builds the response to a hello. Throws `bad-request` if the hello is not from `node`. */
  #makeWelcome(
    node: TaggedNode,
    bytes: Uint8Array,
  ): { readonly welcome: Uint8Array; readonly keys: SessionKeys } | undefined {
    const noise = createNoise({
      side: 'responder',
      staticKeys: this.#options.keys(),
      knownPeersKey: node.key,
      prologue: concatBytes([prologueText, bytes.slice(0, headerBytes)]),
    })
    const hello = readPayload(noise.read(bytes.slice(headerBytes)))
    if (hello.index !== viewOf(bytes).getUint32(4, true)) return undefined
    const index = freshIndex(this.#pending)
    const to = { index: hello.index, tag: 0, clock: 0 }
    const header = writeHandshakeHeader({ type: datagramType.welcome, ...to })
    const payload = writePayload(this.#options.hasAes, index)
    const welcome = concatBytes([header, noise.write(payload)])
    const hasAes = hello.hasAes && this.#options.hasAes
    const session = { localIndex: index, remoteIndex: hello.index, isInitiator: false, hasAes }
    return { welcome, keys: sessionKeys(noise.finish(), session) }
  }

  #finish(bytes: Uint8Array, route: HandshakeRoute): void {
    const index = viewOf(bytes).getUint32(4, true)
    const waiting = this.#pending.get(index)
    if (waiting === undefined || !this.#byId.has(waiting.peer)) return
    // The pending handshake is removed before the response is authenticated. A forged response can
    // therefore abort this handshake, but a retry follows soon.
    this.#pending.delete(index)
    const { noise, peer } = waiting
    const welcome = readPayload(noise.read(bytes.slice(headerBytes)))
    this.#attempts.delete(peer)
    const hasAes = welcome.hasAes && this.#options.hasAes
    const session = { localIndex: index, remoteIndex: welcome.index, isInitiator: true, hasAes }
    this.#options.onKeys(peer, sessionKeys(noise.finish(), session), route)
  }
}

function sessionKeys(
  keys: { readonly sendKey: Uint8Array; readonly receiveKey: Uint8Array },
  session: {
    readonly localIndex: number
    readonly remoteIndex: number
    readonly isInitiator: boolean
    readonly hasAes: boolean
  },
): SessionKeys {
  const { localIndex, remoteIndex, isInitiator, hasAes } = session
  const cipher = hasAes ? 'aes-256-gcm' : 'chacha20-poly1305'
  const { sendKey, receiveKey } = keys
  return { localIndex, remoteIndex, isInitiator, cipher, sendKey, receiveKey }
}

function writeHandshakeHeader(header: {
  readonly type: number
  readonly index: number
  readonly tag: number
  readonly clock: number
}): Uint8Array {
  const bytes = new Uint8Array(headerBytes)
  const view = viewOf(bytes)
  bytes[0] = header.type
  bytes[1] = wireVersion
  view.setUint32(4, header.index, true)
  view.setUint16(8, Math.floor(header.tag / 2 ** 32))
  view.setUint32(10, header.tag >>> 0)
  view.setUint16(2, header.clock >>> 16)
  view.setUint16(14, header.clock)
  return bytes
}

function writePayload(hasAes: boolean, index: number): Uint8Array {
  const bytes = new Uint8Array(payloadBytes)
  bytes[0] = hasAes ? hasAesFlag : 0
  viewOf(bytes).setUint32(1, index, true)
  return bytes
}

function readPayload(bytes: Uint8Array): { readonly hasAes: boolean; readonly index: number } {
  const view = viewOf(bytes)
  return { hasAes: (view.getUint8(0) & hasAesFlag) !== 0, index: view.getUint32(1, true) }
}

/**
 * Returns a random session index, so that an attacker who cannot see the traffic cannot guess the
 * index.
 */
function freshIndex(taken: ReadonlyMap<number, unknown>): number {
  for (;;) {
    const index = viewOf(makeRandomBytes(4)).getUint32(0)
    if (!taken.has(index)) return index
  }
}

function expire(pending: Map<number, Pending>, nowMs: number): void {
  for (const [index, { sentMs }] of pending) {
    if (nowMs - sentMs < pendingMsMax) return
    pending.delete(index)
  }
}

/**
 * Returns a 32-bit timestamp. It is never 0, because older agents send 0 to mean that there is no
 * timestamp.
 */
function clockOf(nowMs: number): number {
  return 1 + (Math.floor(nowMs / clockMs) % (2 ** 32 - 1))
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}
