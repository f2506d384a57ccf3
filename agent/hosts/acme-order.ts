// Takes an ACME order to its certificate (RFC 8555, 7.4 and 7.5), from whatever state it is in: each turn asks the
// authority where the order stands and does the one thing that is next. So a manager can take up what another has
// left, and two that work on the same order for a moment do no harm.
//
//   pending --challenge answered--> ready --finalize--> processing --> valid --download
//      '--------------------------------> invalid <---------'

import { encodeBase64Url } from '../../core/base/base64.ts'
import { hasCode } from '../../core/base/error.ts'
import type { Order } from '../../core/object/certificate.ts'
import { makeRequest } from '../../net/secure/x509.ts'
import { type Chain, fitsKey, readChain } from '../../net/secure/x509-chain.ts'
import type { Clock } from '../base/clock.ts'
import {
  type Authorization,
  type Challenge,
  type OrderState,
  readAuthorization,
  readOrder,
  readRetryAfterMs,
} from './acme-answers.ts'
import type { Account, AcmeClient } from './acme-client.ts'
import type { AuthorityAnswer } from './authority-http.ts'
import { makeProblem, OrderFailure, type Problem, problemOf } from './order-failure.ts'

export interface Completion {
  readonly client: Pick<AcmeClient, 'post'>
  readonly account: Required<Account>
  readonly order: Order
  readonly name: string
  /** Resolves when the authority may come and ask for this token. */
  readonly prepare: (token: string) => Promise<void>
  readonly clock: Pick<Clock, 'sleep'>
  /** The only end of an order that stays as it is. */
  readonly signal: AbortSignal
}

/** Where the authority does not say how long to wait: doubling, from the first to the second. */
const pollMsMin = 50
const pollMsMax = 3_000
const retryAfterMsMax = 30_000
/** Some try a challenge again and again (RFC 8555, 8.2). After so many polls their last error counts: 20 s. */
const patientPolls = 12
/** After these core tries the same order again, which is of no use where they have ended it. */
const passingProblems = ['serverInternal', 'rateLimited', 'badNonce']

/** The chain, which is for the order's key and name. Throws OrderFailure, or the signal's reason. */
export async function completeOrder(work: Completion): Promise<Chain> {
  const { client, account, signal } = work
  let answer = await fetchOrder(work)
  let previous: OrderState['status'] | undefined
  for (let polls = 0; ; ) {
    const state = readOrder(answer)
    if (state.certificate !== undefined) {
      return checkChain(await client.post(state.certificate, { account, signal }), work)
    }
    if (state.status === 'invalid') throw await failureOf(state, work)
    const isWaiting = state.status === previous || state.status === 'processing'
    previous = state.status
    if (isWaiting) await pause(answer, polls++, work)
    if (state.status === 'pending') {
      for (const url of state.authorizations) await authorize(url, work)
    }
    answer = state.status === 'ready' ? await finalize(state, work) : await fetchOrder(work)
  }
}

async function fetchOrder({
  client,
  account,
  order,
  signal,
}: Completion): Promise<AuthorityAnswer> {
  try {
    return await client.post(order.url, { account, signal })
  } catch (error) {
    throw isGone(error) ? new OrderFailure({ type: 'order-lost' }) : error
  }
}

function isGone(error: unknown): boolean {
  if (!(error instanceof OrderFailure) || problemOf(error) === 'accountDoesNotExist') return false
  return error.status === 404 || error.status === 410
}

/** Resolves when the authorization is valid. */
async function authorize(url: string, work: Completion): Promise<void> {
  const { client, account, signal } = work
  let isAnswered = false
  for (let polls = 0; ; polls++) {
    const answer = await client.post(url, { account, signal }).catch((error: unknown) => {
      throw isGone(error) ? new OrderFailure({ type: 'order-lost' }) : error
    })
    const { status, challenge } = readAuthorization(answer)
    if (status === 'valid') return
    if (status !== 'pending' || (challenge?.error !== undefined && polls >= patientPolls)) {
      throw challengeFailure({ status, challenge }) ?? new OrderFailure({ type: 'order-lost' })
    }
    if (challenge === undefined) {
      const detail = 'it offers no http-01 challenge for this name'
      throw new OrderFailure(makeProblem({ problem: 'unsupportedIdentifier', detail }))
    }
    if (challenge.status === 'pending' && !isAnswered) {
      isAnswered = true
      await pause(await answerChallenge(challenge, url, work), polls, work)
    } else {
      await pause(answer, polls, work)
    }
  }
}

async function answerChallenge(
  { url, token }: Challenge,
  authorizationUrl: string,
  { client, account, prepare, signal }: Completion,
): Promise<AuthorityAnswer> {
  await prepare(token)
  try {
    return await client.post(url, { account, payload: {}, signal })
  } catch (error) {
    if (problemOf(error) !== 'malformed') throw error
    // The manager before this one may have said it just now.
    const answer = await client.post(authorizationUrl, { account, signal })
    if (readAuthorization(answer).challenge?.status === 'pending') throw error
    return answer
  }
}

async function finalize(state: OrderState, work: Completion): Promise<AuthorityAnswer> {
  const { client, account, order, name, signal } = work
  const csr = encodeBase64Url(makeRequest({ key: order.key, names: [name] }))
  try {
    return await client.post(state.finalize, { account, payload: { csr }, signal })
  } catch (error) {
    if (problemOf(error) !== 'orderNotReady') throw error
    return await fetchOrder(work)
  }
}

/** Why an order is invalid: its challenge says most. */
async function failureOf(state: OrderState, work: Completion): Promise<OrderFailure> {
  const { client, account, signal } = work
  for (const url of state.authorizations) {
    const answer = await client.post(url, { account, signal }).catch((error: unknown) => {
      if (!isGone(error)) throw error
    })
    const failure = answer && challengeFailure(readAuthorization(answer))
    if (failure !== undefined) return failure
  }
  return endedBy(state.error, { isOfChallenge: false })
}

function challengeFailure({ status, challenge }: Authorization): OrderFailure | undefined {
  if (status === 'valid' || challenge?.error === undefined) return undefined
  return endedBy(challenge.error, { isOfChallenge: true })
}

function endedBy(error: Problem | undefined, seen: { isOfChallenge: boolean }): OrderFailure {
  const isLost = error === undefined || passingProblems.includes(error.problem)
  return isLost ? new OrderFailure({ type: 'order-lost' }) : new OrderFailure(error, seen)
}

function checkChain({ body }: AuthorityAnswer, { order, name }: Completion): Chain {
  const refuse = (what: string): OrderFailure =>
    new OrderFailure(makeProblem({ problem: 'badCertificate', detail: `what it has sent ${what}` }))
  try {
    const chain = readChain(body)
    if (!fitsKey({ chain: chain.chain, key: order.key })) throw refuse('is for another key')
    if (!chain.names.includes(name)) throw refuse('is for another name')
    if (chain.notAfterMs <= chain.notBeforeMs) throw refuse('ends before it begins')
    return chain
  } catch (error) {
    throw hasCode(error, 'invalid-argument') ? refuse(error.message) : error
  }
}

function pause(answer: AuthorityAnswer, polls: number, work: Completion): Promise<void> {
  const ownMs = Math.min(pollMsMin * 2 ** polls, pollMsMax)
  const askedMs = Math.min(readRetryAfterMs(answer) ?? 0, retryAfterMsMax)
  return work.clock.sleep(Math.max(ownMs, askedMs), work.signal)
}
