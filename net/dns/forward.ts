// Forwards DNS queries for external names to upstream resolvers. The response is returned unchanged
// except for its ID.
//
//   ask --UDP--> first resolver
//         |        no response for 1 s, refused, failed or unreachable
//         +-----> next resolver, while the first may still respond
//         ...      after at most 4 s, return a resolver's error response, or throw
//   truncated, and the client used TCP: query the same resolver again over TCP
//
// Each attempt uses a random ID and a connected socket with a random port. To spoof a
// response, an attacker must therefore guess 32 bits and repeat the question. A resolver that did
// not respond is queried last for the next 30 s.

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { FairShare } from '../../core/base/fair-share.ts'
import type { SteadyClock } from '../base/clock.ts'
import { FrameReader, withLength } from '../base/length-prefix.ts'
import { DatagramSocket } from '../linux/sockets/datagram-socket.ts'
import { openUdpSocket } from '../linux/sockets/socket.ts'
import { dialTcp } from '../linux/sockets/tcp-socket.ts'
import {
  type DnsTransport,
  isSameQuestion,
  parseHeader,
  parseQuestions,
  type Question,
  rcodes,
} from './message.ts'
import type { ResolverEvents, ResolverSocket } from './shared-sockets.ts'

export interface DnsClock extends Pick<SteadyClock, 'after' | 'steadyMs'> {
  readonly randomBytes: (count: number) => Uint8Array
}

export interface ForwardLimits {
  /** If a resolver has not responded after this time, the next resolver is queried as well. */
  readonly attemptMs: number
  /**
   * The time limit for a query. Clients give up after 5 s, and Docker's embedded resolver after 4
   * s.
   */
  readonly totalMs: number
  /** The maximum number of times that each resolver is queried. */
  readonly roundsMax: number
  /**
   * The maximum number of pending queries on this node. Each query uses one or two sockets. At the
   * limit, the container with the most queries loses its oldest query.
   */
  readonly askedMax: number
  /**
   * The maximum number of pending queries per container. Further queries are rejected instead of
   * queued.
   */
  readonly askedByOneMax: number
  /** How long an unresponsive resolver stays at the end of the list. */
  readonly silentMs: number
}

const defaultLimits: ForwardLimits = {
  attemptMs: 1_000,
  totalMs: 3_900,
  roundsMax: 2,
  askedMax: 512,
  askedByOneMax: 384,
  silentMs: 30_000,
}

/**
 * The maximum number of unresponsive resolvers that are remembered. At the limit, all of them are
 * forgotten.
 */
const silentMax = 256

/** The address of an upstream resolver. */
export interface Resolver {
  readonly host: string
  readonly port: number
  /**
   * Opens a connected UDP socket in a container's network namespace. This is needed for a resolver
   * that only the container can reach. Throws CodedError. If this function is absent, the host's
   * namespace is used. TCP queries, which are sent after a truncated response, always use that one.
   */
  readonly open?: (events: ResolverEvents) => ResolverSocket
}

/** The resolvers for a query, and the client on whose behalf it is sent. */
export interface ForwardPlan {
  /** The container that sent the query. */
  readonly asker: string
  /** The transport that the client used. */
  readonly transport: DnsTransport
  readonly resolvers: readonly Resolver[]
}

export interface ForwarderOptions {
  readonly clock: DnsClock
  readonly limits?: Partial<ForwardLimits>
}

/**
 * The response codes with which a resolver reports that it has failed or refuses to answer. Any
 * other response is accepted as the answer.
 */
const failures: ReadonlySet<number> = new Set([
  rcodes.serverFailure,
  rcodes.notImplemented,
  rcodes.refused,
])

export class Forwarder {
  readonly #clock: DnsClock
  readonly #limits: ForwardLimits
  readonly #silentUntilMs = new Map<string, number>()
  readonly #queries: FairShare<ForwardedQuery>

  constructor(options: ForwarderOptions) {
    this.#clock = options.clock
    this.#limits = { ...defaultLimits, ...options.limits }
    this.#queries = new FairShare(this.#limits.askedMax)
  }

  /** The number of pending queries. */
  get asked(): number {
    return this.#queries.size
  }

  /**
   * Forwards a query that has one question. Returns a resolver's response, with its ID set to the
   * ID of the query. Throws `unavailable` immediately if no resolver is configured or reachable,
   * `resource-exhausted` if there are too many pending queries, and `timeout` if no resolver
   * responds in time.
   */
  async ask(query: Uint8Array, how: ForwardPlan): Promise<Uint8Array> {
    if (how.resolvers.length === 0) {
      throw new CodedError(
        'unavailable',
        'no resolver is configured in /etc/resolv.conf on this host',
      )
    }
    const { asker } = how
    const { askedMax, askedByOneMax } = this.#limits
    if (this.#queries.countOf(asker) >= askedByOneMax) {
      throw exhausted(
        `this container has reached its limit of ${askedByOneMax} pending DNS queries`,
      )
    }
    const forwarded = new ForwardedQuery({
      ...how,
      query,
      resolvers: this.#sorted(how),
      clock: this.#clock,
      limits: this.#limits,
      onOutcome: (resolver, isSilent) => this.#note(keyOf(resolver, asker), isSilent),
    })
    const removed = this.#queries.add(asker, forwarded)
    removed?.fail(exhausted(`this node has reached its limit of ${askedMax} pending DNS queries`))
    try {
      return await forwarded.run()
    } finally {
      this.#queries.delete(asker, forwarded)
    }
  }

  /**
   * Cancels all pending queries. The `ask` calls that are waiting for these queries throw
   * `unavailable`.
   */
  close(): void {
    for (const forwarded of this.#queries.all()) {
      forwarded.fail(new CodedError('unavailable', 'the forwarder was closed'))
    }
  }

  /**
   * Returns the resolvers in their configured order, but moves recently unresponsive ones to the
   * end.
   */
  #sorted({ resolvers, asker }: ForwardPlan): readonly Resolver[] {
    if (this.#silentUntilMs.size === 0) return resolvers
    const nowMs = this.#clock.steadyMs()
    const isSilent = (resolver: Resolver): boolean =>
      (this.#silentUntilMs.get(keyOf(resolver, asker)) ?? 0) > nowMs
    return [
      ...resolvers.filter((resolver) => !isSilent(resolver)),
      ...resolvers.filter((resolver) => isSilent(resolver)),
    ]
  }

  #note(key: string, isSilent: boolean): void {
    const untilMs = this.#clock.steadyMs() + this.#limits.silentMs
    if (this.#silentUntilMs.size >= silentMax) this.#silentUntilMs.clear()
    if (isSilent) this.#silentUntilMs.set(key, untilMs)
    else this.#silentUntilMs.delete(key)
  }
}

function openOwnSocket({ host, port }: Resolver, events: ResolverEvents): ResolverSocket {
  const fd = openUdpSocket({ host: host.includes(':') ? '::' : '0.0.0.0', port: 0 })
  return new DatagramSocket({ fd, peer: { host, port }, ...events })
}

/**
 * Returns the key under which an unresponsive resolver is remembered. If the resolver is queried
 * from a container's network namespace, the key includes the container, because the same resolver
 * might respond in another namespace.
 */
function keyOf({ host, port, open }: Resolver, asker: string): string {
  return `${host} ${port} ${open === undefined ? '' : asker}`
}

function exhausted(text: string): CodedError {
  return new CodedError('resource-exhausted', text)
}

interface ForwardedQueryOptions extends ForwardPlan {
  readonly query: Uint8Array
  readonly clock: DnsClock
  readonly limits: ForwardLimits
  readonly onOutcome: (resolver: Resolver, isSilent: boolean) => void
}

/** One pending query, which is sent to one resolver after another. */
class ForwardedQuery {
  readonly #options: ForwardedQueryOptions
  readonly #question: Question
  readonly #id: number
  readonly #result = Promise.withResolvers<Uint8Array>()
  /** The functions that close the sockets and cancel the timers when the query finishes. */
  readonly #cleanups = new Set<() => unknown>()
  /** The resolvers that remain to be queried, in order. */
  #waiting: readonly Resolver[]
  /** The number of attempts that may still receive a response. */
  #open = 0
  #cancelNext: (() => void) | undefined
  /** A resolver's error response, which is returned if no better response arrives. */
  #failure: Uint8Array | undefined
  /** The reason why the most recent attempt failed. */
  #lastError: CodedError | undefined
  #isDone = false

  constructor(options: ForwardedQueryOptions) {
    this.#options = options
    const rounds = Array.from({ length: options.limits.roundsMax }, () => options.resolvers)
    this.#waiting = rounds.flat()
    const [question] = parseQuestions(options.query)
    if (question === undefined) {
      throw new CodedError('bad-request', 'the DNS message contains no question')
    }
    this.#question = question
    this.#id = parseHeader(options.query).id
  }

  run(): Promise<Uint8Array> {
    const { clock, limits } = this.#options
    this.#cleanups.add(clock.after(limits.totalMs, () => this.#giveUp()))
    this.#startNext()
    return this.#result.promise
  }

  fail(error: Error): void {
    if (this.#finish()) this.#result.reject(error)
  }

  #giveUp(): void {
    const { resolvers, limits } = this.#options
    if (this.#failure !== undefined) return this.#answer(this.#failure)
    const names = resolvers.map(({ host }) => host).join(', ')
    const error = this.#open > 0 ? undefined : this.#lastError
    this.fail(
      error === undefined
        ? new CodedError('timeout', `no response from ${names} within ${limits.totalMs} ms`)
        : new CodedError('unavailable', `no response from ${names}: ${error.message}`),
    )
  }

  /**
   * Queries the next resolver, if any remains. Also starts a timer that queries the following
   * resolver.
   */
  #startNext(): void {
    this.#cancelNext?.()
    const { clock, limits, onOutcome } = this.#options
    const [resolver, ...others] = this.#waiting
    if (resolver === undefined) {
      if (this.#open === 0) this.#giveUp()
      return
    }
    this.#waiting = others
    this.#open += 1
    this.#cancelNext = clock.after(limits.attemptMs, () => {
      onOutcome(resolver, true)
      this.#startNext()
    })
    this.#askByUdp(resolver)
  }

  /**
   * Records a failed attempt. This resolver is not retried, and the next resolver is queried
   * immediately.
   */
  #attemptFailed(resolver: Resolver, error?: CodedError): void {
    this.#lastError = error ?? this.#lastError
    this.#open -= 1
    this.#waiting = this.#waiting.filter((other) => other !== resolver)
    if (!this.#isDone) this.#startNext()
  }

  #askByUdp(resolver: Resolver): void {
    const { message, id } = this.#withRandomId()
    let socket: ResolverSocket | undefined
    const end = this.#onceAtEnd(() => socket?.close())
    const failed = (error: CodedError): void => {
      if (end()) this.#attemptFailed(resolver, error)
    }
    const onMessage = (data: Buffer): void => {
      if (!this.#isAnswer(data, id) || !end()) return
      const { isTruncated } = parseHeader(data)
      if (isTruncated && this.#options.transport === 'tcp') this.#askByTcp(resolver)
      else this.#receive(resolver, data)
    }
    try {
      const events = { onMessage, onError: failed }
      socket = resolver.open?.(events) ?? openOwnSocket(resolver, events)
      socket.send(message)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      failed(error)
    }
  }

  #askByTcp(resolver: Resolver): void {
    const { message, id } = this.#withRandomId()
    const { host, port } = resolver
    const socket = dialTcp({ host, port })
    const end = this.#onceAtEnd(() => socket.destroy())
    const failed = (why: string): void => {
      const text = `TCP to ${host} port ${port}: ${why}`
      if (end()) this.#attemptFailed(resolver, new CodedError('unavailable', text))
    }
    const frames = new FrameReader()
    socket.on('error', (error) => failed(reasonOf(error)))
    socket.on('close', () => failed('the connection closed without a response'))
    socket.on('data', (data: Buffer) => {
      frames.push(data)
      const answer = frames.next()
      if (answer === undefined) return
      if (!this.#isAnswer(answer, id)) return failed('the response does not match the query')
      if (end()) this.#receive(resolver, answer)
    })
    socket.write(withLength(message))
  }

  /**
   * Registers the cleanup function `act`, which runs when the query finishes. The returned function
   * runs `act` early, and returns false if `act` has already run.
   */
  #onceAtEnd(act: () => void): () => boolean {
    const end = (): boolean => {
      if (!this.#cleanups.delete(end)) return false
      act()
      return true
    }
    this.#cleanups.add(end)
    return end
  }

  #withRandomId(): { message: Buffer; id: number } {
    const bytes = this.#options.clock.randomBytes(2)
    const message = Buffer.from(this.#options.query)
    message.set(bytes)
    return { message, id: message.readUInt16BE(0) }
  }

  /** Reports whether the data is a response to this query. */
  #isAnswer(data: Uint8Array, id: number): boolean {
    try {
      const header = parseHeader(data)
      if (!header.isResponse || header.id !== id) return false
      const [question, ...more] = parseQuestions(data)
      return question !== undefined && more.length === 0 && isSameQuestion(question, this.#question)
    } catch {
      return false
    }
  }

  #receive(resolver: Resolver, data: Uint8Array): void {
    if (this.#isDone) return
    this.#options.onOutcome(resolver, false)
    if (!failures.has(parseHeader(data).rcode)) return this.#answer(data)
    this.#failure ??= data
    this.#attemptFailed(resolver)
  }

  #answer(data: Uint8Array): void {
    if (!this.#finish()) return
    const answer = Buffer.from(data)
    answer.writeUInt16BE(this.#id, 0)
    this.#result.resolve(answer)
  }

  /** Releases the sockets and timers. Returns false if the query had already finished. */
  #finish(): boolean {
    if (this.#isDone) return false
    this.#isDone = true
    this.#cancelNext?.()
    for (const cleanup of this.#cleanups) cleanup()
    return true
  }
}
