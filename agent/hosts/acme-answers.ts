// What an ACME authority answers (RFC 8555, 7.1; RFC 9773), read as a stranger's words: each field is checked, and
// what is not ACME counts as no answer.

import { type JsonRecord, list, parseJson, record, text } from '../../core/base/loose-json.ts'
import { parseTime } from '../../core/base/time.ts'
import type { Validity } from '../../core/object/certificate.ts'
import type { AuthorityAnswer } from './authority-http.ts'
import { makeProblem, OrderFailure, type Problem, unanswered } from './order-failure.ts'

export interface Directory {
  readonly newNonce: string
  readonly newAccount: string
  readonly newOrder: string
  readonly renewalInfo: string | undefined
  readonly profiles: readonly string[]
}

export interface OrderState {
  readonly status: (typeof orderStates)[number]
  readonly authorizations: readonly string[]
  readonly finalize: string
  readonly certificate: string | undefined
  readonly error: Problem | undefined
}

export interface Authorization {
  /** "pending", "valid", or one of the ways in which it has ended. */
  readonly status: string
  /** That of type http-01. */
  readonly challenge: Challenge | undefined
}

export interface Challenge {
  readonly status: string
  readonly url: string
  readonly token: string
  readonly error: Problem | undefined
}

const orderStates = ['pending', 'ready', 'processing', 'valid', 'invalid'] as const
const problemPrefix = 'urn:ietf:params:acme:error:'
/** URLs of accounts and orders go into the log. */
const urlMax = 1_024
/** We order one name at a time. */
const authorizationsMax = 4
/** The longest limit of Let's Encrypt is a week's. */
const retryAfterMsMax = 8 * 86_400_000
const tooMany = { problem: 'rateLimited', detail: 'too many requests' }
const base64Url = /^[\w-]{1,512}$/

export function readDirectory(answer: AuthorityAnswer): Directory {
  const fields = fieldsOf(answer)
  const url = (name: string): string => readUrl(fields[name], name)
  return {
    newNonce: url('newNonce'),
    newAccount: url('newAccount'),
    newOrder: url('newOrder'),
    renewalInfo: fields['renewalInfo'] === undefined ? undefined : url('renewalInfo'),
    profiles: Object.keys(record(record(fields['meta'])['profiles'])),
  }
}

export function readOrder(answer: AuthorityAnswer): OrderState {
  const fields = fieldsOf(answer)
  const status = orderStates.find((each) => each === fields['status'])
  // Not in the RFC, but some say so.
  if (fields['status'] === 'expired') throw new OrderFailure({ type: 'order-lost' })
  if (status === undefined) throw notAcme('an order without a known status')
  const authorizations = list(fields['authorizations'])
  if (authorizations.length > authorizationsMax) {
    throw notAcme(`${authorizations.length} authorizations for one name`)
  }
  return {
    status,
    authorizations: authorizations.map((each) => readUrl(each, 'authorization')),
    finalize: readUrl(fields['finalize'], 'finalize'),
    certificate: status === 'valid' ? readUrl(fields['certificate'], 'certificate') : undefined,
    error: problemIn(record(fields['error'])),
  }
}

export function readAuthorization(answer: AuthorityAnswer): Authorization {
  const fields = fieldsOf(answer)
  const status = text(fields['status'])
  const found = list(fields['challenges'])
    .map(record)
    .find((each) => each['type'] === 'http-01')
  if (found === undefined) return { status, challenge: undefined }
  const token = text(found['token'])
  if (!base64Url.test(token)) throw notAcme('a token that is not base64url')
  const challenge = {
    status: text(found['status']),
    url: readUrl(found['url'], 'challenge'),
    token,
    error: problemIn(record(found['error'])),
  }
  return { status, challenge }
}

/** RFC 9773, 4.2. */
export function readWindow(answer: AuthorityAnswer): Validity {
  const window = record(fieldsOf(answer)['suggestedWindow'])
  const [startMs, endMs] = [window['start'], window['end']].map((each) => parseTime(text(each)))
  if (startMs !== undefined && endMs !== undefined && startMs < endMs) return { startMs, endMs }
  throw notAcme('no window for the renewal')
}

/** Why an answer that is no success is none. */
export function readRefusal(answer: AuthorityAnswer): OrderFailure {
  const { status } = answer
  const said = problemIn(fieldsOf(answer))
  // Balancers in front of an authority say so without a document.
  const problem = said ?? (status === 429 ? makeProblem(tooMany) : undefined)
  if (problem === undefined) return unanswered(`it answers ${status}`, { status })
  if (status >= 500) return unanswered(`it answers ${status}: ${problem.detail}`, { status })
  const retryAfterMs = readRetryAfterMs(answer)
  const wait = retryAfterMs === undefined ? {} : { retryAfterMs }
  return new OrderFailure({ ...problem, ...wait }, { status })
}

/** From the time of the answer on. RFC 9110, 10.2.3: seconds, or a date, which is by the authority's clock. */
export function readRetryAfterMs(answer: AuthorityAnswer): number | undefined {
  const value = answer.headers['retry-after'] ?? ''
  const ms = /^\d+$/.test(value)
    ? Number(value) * 1000
    : Date.parse(value) - (readDateMs(answer) ?? Number.NaN)
  return Number.isNaN(ms) ? undefined : Math.min(Math.max(0, ms), retryAfterMsMax)
}

/** What time it is for the authority. */
export function readDateMs({ headers }: AuthorityAnswer): number | undefined {
  const ms = headers.date?.endsWith(' GMT') === true ? Date.parse(headers.date) : Number.NaN
  return Number.isNaN(ms) ? undefined : ms
}

/** RFC 8555, 6.5.1: one that is not base64url is ignored. */
export function readNonce({ headers }: AuthorityAnswer): string | undefined {
  const nonce = text(headers['replay-nonce'])
  return base64Url.test(nonce) ? nonce : undefined
}

/** As it was written, for it is signed so (RFC 8555, 6.4). */
export function readUrl(value: unknown, what: string): string {
  const url = text(value)
  if (url.length <= urlMax && /^https:\/\/[!-~]+$/.test(url) && URL.canParse(url)) return url
  throw notAcme(`no https URL for ${what}`)
}

export function notAcme(what: string): OrderFailure {
  return unanswered(`its answer is not ACME: ${what}`)
}

function fieldsOf({ body }: AuthorityAnswer): JsonRecord {
  return record(parseJson(body))
}

/** RFC 8555, 6.7. Of one name there is one subproblem at most, which says more than what is around it. */
function problemIn(fields: JsonRecord): Problem | undefined {
  const inner = record(list(fields['subproblems'])[0])
  const said = text(inner['type']) === '' ? fields : inner
  const type = text(said['type'])
  if (type === '') return undefined
  const problem = type.startsWith(problemPrefix) ? type.slice(problemPrefix.length) : type
  return makeProblem({ problem, detail: text(said['detail']) || text(fields['detail']) })
}
