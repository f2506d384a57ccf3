// The responder: from the bytes of a question to the bytes of its answer, for one container.
//
//   question --zone--> known     answer; a VIP waits up to 0.5 s until the container's map stands
//                  --> unknown   no such name
//                  --> foreign   forwarded; on internal networks alone: no such name
//
// Some clients look for short names in their search domains first, or nowhere else: web becomes
// web.corp.example. If nobody outside knows that name, it means web here.
//
// A map that does not stand in time: the tasks' own addresses are the answer, for these work
// without it, and the next second asks again.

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

/** Clients' own resolvers may wait no more than a second; half of it is theirs. */
export const vipWaitMs = 500

/** An address has 4 bytes; with a name of two and its head a record has 16. */
const recordBytesMin = 16

/** One container, or one of a network's gateway, that asks. */
export interface Asker {
  /** What it may know at this moment. */
  readonly view: () => ZoneView
  /** Undefined: the map for its VIPs stands. Else resolves when it does; may never resolve. */
  readonly whenVipsStand: () => Promise<void> | undefined
  /** False: this container has no business outside, not even by a question. */
  readonly mayForward: () => boolean
  /** The domains that this container puts behind short names, folded. */
  readonly search: () => readonly string[]
  /** Asks others. */
  readonly forward: (query: Uint8Array, transport: DnsTransport) => Promise<Uint8Array>
}

export interface DnsResponderOptions {
  readonly asker: Asker
  readonly random: Random
  readonly log: Log
  /** Calls back after that time; returns how to cancel. */
  readonly after: (ms: number, callback: () => void) => () => void
}

export type DnsResponder = (
  query: Uint8Array,
  transport: DnsTransport,
) => Uint8Array | undefined | Promise<Uint8Array | undefined>

/** Makes the function that answers one container. It never throws and never rejects. */
export function createResponder(options: DnsResponderOptions): DnsResponder {
  const { asker, log } = options

  /** Asks outside. What nobody knows there is `inside`, where that is given. */
  async function forward(asked: Asked, inside: Question | undefined): Promise<Uint8Array> {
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
  { bytesMax }: Asked,
  question: Question,
  change: Partial<ZoneView> = {},
): ZoneAnswer {
  // One more than can fit: that is how the client learns that there are more.
  const recordsMax = Math.ceil(bytesMax / recordBytesMin)
  return answerQuestion({ ...asker.view(), ...change }, question, { random, recordsMax })
}

/** The question for a known name that the asked one is with a search domain behind it. */
function questionInside(options: DnsResponderOptions, asked: Asked): Question | undefined {
  const { question } = asked
  const name = foldName(question.name)
  const domain = options.asker.search().find((each) => name.endsWith(`.${each}`))
  if (domain === undefined) return undefined
  const inside = { ...question, name: question.name.slice(0, -domain.length - 1) }
  return zoneAnswer(options, asked, inside).type === 'known' ? inside : undefined
}

/** The answer out of the zone, under the name that was asked for; for a VIP perhaps later. */
function answerInside(
  options: DnsResponderOptions,
  asked: Asked,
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

/** Whether it came to pass before a client would have asked again. */
async function inTime({ after }: DnsResponderOptions, promise: Promise<void>): Promise<boolean> {
  const late = Promise.withResolvers<boolean>()
  const cancel = after(vipWaitMs, () => late.resolve(false))
  try {
    return await Promise.race([promise.then(() => true), late.promise])
  } finally {
    cancel()
  }
}

interface Asked {
  readonly query: Uint8Array
  readonly transport: DnsTransport
  readonly message: DnsMessage
  readonly question: Question
  readonly hasEdns: boolean
  /** What the answer may have. */
  readonly bytesMax: number
}

/** What was asked; or the answer already, or undefined, where nothing was that can be. */
function readQuery(query: Uint8Array, transport: DnsTransport): Asked | Uint8Array | undefined {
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
    const asked: Asked = { query, transport, message, question, hasEdns, bytesMax }
    // RFC 6891 section 6.1.3: the higher bits of code 16, BADVERS, are in our EDNS.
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

/** Whole zones (AXFR 252, IXFR 251) are not handed out. */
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
  // With more than one question there may not be room for them.
  const questions = message.questions.slice(0, 1)
  return buildMessage({ ...answerTo(message), questions, rcode }, dnsLimits.datagramBytesMin)
}

function reply(
  asked: Asked,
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
