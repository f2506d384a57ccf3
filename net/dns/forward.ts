// Forwarding: what no network of ours knows is asked of other resolvers, and their answer handed
// on as it came, but for its id.
//
//   ask --UDP--> first resolver
//         |        silent for 1 s, refused, failing, or not to be reached
//         +-----> next resolver, while the first may still answer
//         ...      at most 4 s in all, then the best failure, or a throw
//   truncated, and the client came by TCP: the same resolver once more, by TCP
//
// Each attempt has a socket and an id of its own, both at random, connected to its resolver: who
// wants to slip in an answer must guess 32 bits, and the question must be the one asked. A resolver
// that was silent is asked last for half a minute.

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

export interface DnsClock extends Pick<SteadyClock, 'after' | 'steadyMs'> {
  readonly randomBytes: (count: number) => Uint8Array
}

export interface ForwardLimits {
  /** A resolver that is silent for this long gets company. */
  readonly attemptMs: number
  /** Clients give up after 5 s, and Docker's resolver between after 4. */
  readonly totalMs: number
  /** How often all of the resolvers are asked. */
  readonly roundsMax: number
  /**
   * Questions under way on this node; each has a socket or two. When there are so many, who asks the
   * most loses his oldest.
   */
  readonly askedMax: number
  /** The same of one container; more are refused, not queued. */
  readonly askedByOneMax: number
  /** How long a resolver that was silent is asked last. */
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

/** Silent resolvers that are remembered; above it all are tried anew. */
const silentMax = 256

/** Where a resolver listens. */
export interface Resolver {
  readonly host: string
  readonly port: number
  /**
   * Opens a UDP socket to ask from, bound to the host, not blocking: in a container's namespace,
   * for a resolver that only the container can reach. Throws CodedError. Absent: from this process's
   * own. (TCP, for answers that do not fit, always goes from there.)
   */
  readonly openDatagramFd?: (host: string) => number
}

/** Whom to ask, and how. */
export interface ForwardPlan {
  /** The container that wants to know. */
  readonly asker: string
  /** How the client has come. */
  readonly transport: DnsTransport
  readonly resolvers: readonly Resolver[]
}

export interface ForwarderOptions {
  readonly clock: DnsClock
  readonly limits?: Partial<ForwardLimits>
}

/** An answer is usable unless its resolver says that it cannot or will not answer. */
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

  /** Questions under way. */
  get asked(): number {
    return this.#queries.size
  }

  /**
   * The answer of one of the resolvers to a message with one question, with that message's id.
   * Throws unavailable without a resolver, and at once when none can be reached; resource-exhausted
   * when the asker has too many questions under way; timeout when none answers in time.
   */
  async ask(query: Uint8Array, how: ForwardPlan): Promise<Uint8Array> {
    if (how.resolvers.length === 0) {
      throw new CodedError('unavailable', 'no resolver: /etc/resolv.conf of this host names none')
    }
    const { asker } = how
    const { askedMax, askedByOneMax } = this.#limits
    if (this.#queries.countOf(asker) >= askedByOneMax) {
      throw exhausted(`this container has ${askedByOneMax} DNS questions under way, the limit`)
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
    removed?.fail(exhausted(`${askedMax} DNS questions are under way, the limit of this node`))
    try {
      return await forwarded.run()
    } finally {
      this.#queries.delete(asker, forwarded)
    }
  }

  /** Ends what is under way: each such ask throws unavailable. */
  close(): void {
    for (const forwarded of this.#queries.all()) {
      forwarded.fail(new CodedError('unavailable', 'the forwarder was closed'))
    }
  }

  /** Those that answer before those that were silent lately, else in their order. */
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

function openOwnDatagramFd(host: string): number {
  return openUdpSocket({ host, port: 0 })
}

/** What is silent in one container's namespace may answer elsewhere. */
function keyOf({ host, port, openDatagramFd }: Resolver, asker: string): string {
  return `${host} ${port} ${openDatagramFd === undefined ? '' : asker}`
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

/** One question on its way, to one resolver after the other. */
class ForwardedQuery {
  readonly #options: ForwardedQueryOptions
  readonly #question: Question
  readonly #id: number
  readonly #result = Promise.withResolvers<Uint8Array>()
  /** What to do at the end, for each socket and timer. */
  readonly #cleanups = new Set<() => unknown>()
  /** Whom to ask yet, in order. */
  #waiting: readonly Resolver[]
  /** Attempts that may still answer. */
  #open = 0
  #cancelNext: (() => void) | undefined
  /** The answer of a resolver that could not help: better than none. */
  #failure: Uint8Array | undefined
  /** Why the last one could not be asked. */
  #lastError: CodedError | undefined
  #isDone = false

  constructor(options: ForwardedQueryOptions) {
    this.#options = options
    const rounds = Array.from({ length: options.limits.roundsMax }, () => options.resolvers)
    this.#waiting = rounds.flat()
    const [question] = parseQuestions(options.query)
    if (question === undefined) {
      throw new CodedError('bad-request', 'a DNS message without a question')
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
        ? new CodedError('timeout', `no answer from ${names} within ${limits.totalMs} ms`)
        : new CodedError('unavailable', `no answer from ${names}: ${error.message}`),
    )
  }

  /** Asks the next resolver, if there is one left; and the one after it if that one is silent. */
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

  /** An attempt came to nothing, and so would another; the next resolver need not wait. */
  #attemptFailed(resolver: Resolver, error?: CodedError): void {
    this.#lastError = error ?? this.#lastError
    this.#open -= 1
    this.#waiting = this.#waiting.filter((other) => other !== resolver)
    if (!this.#isDone) this.#startNext()
  }

  #askByUdp(resolver: Resolver): void {
    const { message, id } = this.#withRandomId()
    const { host, port, openDatagramFd = openOwnDatagramFd } = resolver
    let socket: DatagramSocket | undefined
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
      const fd = openDatagramFd(host.includes(':') ? '::' : '0.0.0.0')
      socket = new DatagramSocket({ fd, peer: { host, port }, onMessage, onError: failed })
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
    socket.on('close', () => failed('it ended without an answer'))
    socket.on('data', (data: Buffer) => {
      frames.push(data)
      const answer = frames.next()
      if (answer === undefined) return
      if (!this.#isAnswer(answer, id)) return failed('no answer to the question')
      if (end()) this.#receive(resolver, answer)
    })
    socket.write(withLength(message))
  }

  /** Does it at the end of the query, or when what is returned is called: that says whether it did. */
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

  /** Whether it is what was asked for; what else comes is not even a failure. */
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

  /** False when it was done before. */
  #finish(): boolean {
    if (this.#isDone) return false
    this.#isDone = true
    this.#cancelNext?.()
    for (const cleanup of this.#cleanups) cleanup()
    return true
  }
}
