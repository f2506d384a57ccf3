// Turns the bytes of a container's DNS query into the bytes of the response.
//
//   question --zone--> known     answer; for a VIP, wait up to 0.5 s until the container's VIP map is installed
//                  --> unknown   NXDOMAIN
//                  --> foreign   forward; NXDOMAIN if the container is only on internal networks
//
// Some clients append their search domains to short names, so that "web" becomes
// "web.corp.example". If no external resolver knows the long name, the responder returns the
// records of "web".
//
// If the VIP map is not installed in time, the response contains the tasks' own addresses, which
// work without the map. That response expires after a second.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Random } from '../../core/base/random.ts'
import {
  buildMessage,
  type DnsMessage,
  type DnsTransport,
  dnsLimits,
  ednsRecord,
  foldName,
  parseHeader,
  parseMessage,
  type Question,
  type ResourceRecord,
  rcodes,
  readEdns,
} from './message.ts'
import { answerQuestion, type ZoneAnswer, type ZoneView } from './zone.ts'

/**
 * How long a DNS response waits until the container's NAT rules for virtual IPs (VIPs) are
 * installed. Some clients time out after one second, so the wait is only half a second.
 */
export const vipWaitMs = 500

/**
 * The size of the smallest address record: a compressed name (2 bytes), the fixed fields (10) and
 * an IPv4 address (4).
 */
const recordBytesMin = 16

/** The source of queries: a container, or a client of a network's gateway. */
export interface QuerySource {
  /** Returns the networks whose names the client may currently resolve. */
  readonly view: () => ZoneView
  /**
   * Returns undefined if the container's NAT rules for virtual IPs (VIPs) are installed. Otherwise
   * returns a promise that resolves when they are installed, which might never happen.
   */
  readonly whenVipsStand: () => Promise<void> | undefined
  /**
   * Returns false if the container has no external access, in which case its queries are not
   * forwarded either.
   */
  readonly mayForward: () => boolean
  /** Returns the container's search domains in lower case. */
  readonly search: () => readonly string[]
  /** Forwards a query to the upstream resolvers. */
  readonly forward: (query: Uint8Array, transport: DnsTransport) => Promise<Uint8Array>
}

export interface DnsResponderOptions {
  readonly asker: QuerySource
  readonly random: Random
  readonly log: Log
  /** Calls the callback after the delay, and returns a function that cancels the timer. */
  readonly after: (ms: number, callback: () => void) => () => void
}

export type DnsResponder = (
  query: Uint8Array,
  transport: DnsTransport,
) => Uint8Array | undefined | Promise<Uint8Array | undefined>

/**
 * Creates the function that answers one container's queries. That function never throws or rejects.
 */
export function createResponder(options: DnsResponderOptions): DnsResponder {
  const { asker, log } = options

  /**
   * Forwards the query to the upstream resolvers. `inside` is an optional fallback question for a
   * name in the container's networks. That question is answered locally if forwarding fails or the
   * queried name does not exist.
   */
  async function forward(asked: ParsedQuery, inside: Question | undefined): Promise<Uint8Array> {
    try {
      const answer = await asker.forward(asked.query, asked.transport)
      if (inside === undefined || parseHeader(answer).rcode !== rcodes.noSuchName) return answer
    } catch (error) {
      noteFailure(log, asked.question, error)
      if (inside === undefined) {
        return reply(asked, { rcode: rcodes.serverFailure, isAuthoritative: false })
      }
    }
    return await answerInside(options, asked, inside)
  }

  return (query, transport) => {
    const asked = readQuery(query, transport)
    if (asked === undefined || asked instanceof Uint8Array) return asked
    const { question } = asked
    const first = zoneAnswer(options, asked, question)
    if (first.type === 'known') return answerInside(options, asked, question, first)
    if (first.type === 'unknown') return reply(asked, { rcode: rcodes.noSuchName })
    const inside = questionInside(options, asked)
    if (asker.mayForward()) return forward(asked, inside)
    if (inside !== undefined) return answerInside(options, asked, inside)
    return reply(asked, { rcode: rcodes.noSuchName })
  }
}

function zoneAnswer(
  { asker, random }: DnsResponderOptions,
  { bytesMax }: ParsedQuery,
  question: Question,
  change: Partial<ZoneView> = {},
): ZoneAnswer {
  // This limit is deliberately higher than the number of records that fit into the response. An
  // answer with too many records then exceeds the size limit and is marked as truncated, instead of
  // losing records silently.
  const recordsMax = Math.ceil(bytesMax / recordBytesMin)
  return answerQuestion({ ...asker.view(), ...change }, question, { random, recordsMax })
}

/**
 * Strips a search domain from the queried name. Returns the resulting question if the short name
 * exists in the container's networks.
 */
function questionInside(options: DnsResponderOptions, asked: ParsedQuery): Question | undefined {
  const { question } = asked
  const name = foldName(question.name)
  const domain = options.asker.search().find((each) => name.endsWith(`.${each}`))
  if (domain === undefined) return undefined
  const inside = { ...question, name: question.name.slice(0, -domain.length - 1) }
  return zoneAnswer(options, asked, inside).type === 'known' ? inside : undefined
}

/**
 * Answers a question about a name in the container's networks. The records carry the name that the
 * client queried. A response with a virtual IP may be delayed until the container's NAT rules for
 * virtual IPs are installed.
 */
function answerInside(
  options: DnsResponderOptions,
  asked: ParsedQuery,
  question: Question,
  first: ZoneAnswer = zoneAnswer(options, asked, question),
): Uint8Array | Promise<Uint8Array> {
  const answered = (answer: ZoneAnswer): Uint8Array => {
    if (answer.type !== 'known') return reply(asked, { rcode: rcodes.noSuchName })
    const { name } = asked.question
    return reply(asked, { records: answer.records.map((record) => ({ ...record, name })) })
  }
  const isHeld = first.type === 'known' && first.isVip
  const standing = isHeld ? options.asker.whenVipsStand() : undefined
  if (standing === undefined) return answered(first)
  return inTime(options, standing).then((isInTime) =>
    answered(zoneAnswer(options, asked, question, isInTime ? {} : { hasVips: false })),
  )
}

function noteFailure(log: Log, question: Question, error: unknown): void {
  const isWorld = hasCode(error, 'timeout', 'unavailable', 'resource-exhausted')
  const reason = reasonOf(error)
  log(isWorld ? 'debug' : 'warn', 'dns.forward-failed', { name: question.name, reason })
}

/** Resolves to true if the promise resolves within `vipWaitMs`, and to false otherwise. */
async function inTime({ after }: DnsResponderOptions, promise: Promise<void>): Promise<boolean> {
  const late = Promise.withResolvers<boolean>()
  const cancel = after(vipWaitMs, () => late.resolve(false))
  try {
    return await Promise.race([promise.then(() => true), late.promise])
  } finally {
    cancel()
  }
}

interface ParsedQuery {
  readonly query: Uint8Array
  readonly transport: DnsTransport
  readonly message: DnsMessage
  readonly question: Question
  readonly hasEdns: boolean
  /** The maximum size of the response. */
  readonly bytesMax: number
}

/**
 * Parses a query. For an invalid query, returns an error response, or undefined if the message must
 * be ignored.
 */
function readQuery(
  query: Uint8Array,
  transport: DnsTransport,
): ParsedQuery | Uint8Array | undefined {
  try {
    const message = parseMessage(query, dnsLimits.queryItemsMax)
    if (message.isResponse) return undefined
    const [question, ...more] = message.questions
    if (message.opcode !== 0) return refusal(message, rcodes.notImplemented)
    if (question === undefined || more.length > 0) return refusal(message, rcodes.malformed)
    const edns = readEdns(message)
    const { datagramBytesMin, datagramBytesMax, messageBytesMax } = dnsLimits
    const wished = Math.max(edns?.datagramBytesMax ?? 0, datagramBytesMin)
    const bytesMax = transport === 'tcp' ? messageBytesMax : Math.min(wished, datagramBytesMax)
    const hasEdns = edns !== undefined
    const asked: ParsedQuery = { query, transport, message, question, hasEdns, bytesMax }
    // The upper bits of response code 16 (BADVERS) go into the OPT record (RFC 6891 section 6.1.3).
    if (edns !== undefined && edns.version > 0) {
      return buildMessage({ ...answerTo(message), additionals: [ednsRecord(1)] }, datagramBytesMin)
    }
    if (isTransfer(question)) return refusal(message, rcodes.refused)
    return asked
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return malformedAnswer(query)
  }
}

/**
 * Reports whether the question requests a zone transfer (AXFR 252, IXFR 251), which is not
 * supported.
 */
function isTransfer({ type }: Question): boolean {
  return type === 251 || type === 252
}

function malformedAnswer(query: Uint8Array): Uint8Array | undefined {
  try {
    const header = parseHeader(query)
    if (header.isResponse) return undefined
    const none = { questions: [], answers: [], authorities: [], additionals: [] }
    return refusal({ ...header, ...none }, rcodes.malformed)
  } catch {
    return undefined
  }
}

function refusal(message: DnsMessage, rcode: number): Uint8Array {
  // The response repeats only the first question of the query, because several questions might
  // exceed its size limit.
  const questions = message.questions.slice(0, 1)
  return buildMessage({ ...answerTo(message), questions, rcode }, dnsLimits.datagramBytesMin)
}

function reply(
  asked: ParsedQuery,
  parts: {
    readonly records?: readonly ResourceRecord[]
    readonly rcode?: number
    readonly isAuthoritative?: boolean
  },
): Uint8Array {
  const { records = [], rcode = rcodes.ok, isAuthoritative = true } = parts
  return buildMessage(
    {
      ...answerTo(asked.message),
      isAuthoritative,
      rcode,
      answers: records,
      additionals: asked.hasEdns ? [ednsRecord()] : [],
    },
    asked.bytesMax,
  )
}

function answerTo({ id, opcode, isRecursionDesired, questions }: DnsMessage): DnsMessage {
  return {
    id,
    opcode,
    isRecursionDesired,
    questions,
    isResponse: true,
    isAuthoritative: false,
    isTruncated: false,
    isRecursionAvailable: true,
    rcode: rcodes.ok,
    answers: [],
    authorities: [],
    additionals: [],
  }
}
