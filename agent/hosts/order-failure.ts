// Order failure: how a step with an ACME authority ends when it does not succeed. It carries what was seen; what that
// means, and when to try again, core decides. Words of the authority pass through here, and leave as one short line.

import { shownText } from '../../core/base/text.ts'
import type { OrderFault } from '../../core/object/certificate.ts'

export type Problem = Extract<OrderFault, { readonly type: 'problem' }>

const reasonMax = 200
const problemMax = 64
const detailMax = 1_000

export class OrderFailure extends Error {
  override readonly name = 'OrderFailure'
  readonly fault: OrderFault
  /** The authority has looked for its challenge, and not found it. */
  readonly isOfChallenge: boolean
  /** Of the answer that has refused. */
  readonly status: number | undefined

  constructor(
    fault: OrderFault,
    seen: { readonly isOfChallenge?: boolean; readonly status?: number } = {},
  ) {
    super(describe(fault))
    this.fault = fault
    this.isOfChallenge = seen.isOfChallenge === true
    this.status = seen.status
  }
}

export function unanswered(reason: string, seen: { readonly status?: number } = {}): OrderFailure {
  return new OrderFailure({ type: 'unreachable', reason: shownText(reason, reasonMax) }, seen)
}

export function makeProblem(words: { readonly problem: string; readonly detail: string }): Problem {
  const problem = shownText(words.problem, problemMax)
  return { type: 'problem', problem, detail: shownText(words.detail, detailMax) }
}

/** The type of the problem with which the authority has refused; undefined for any other error. */
export function problemOf(error: unknown): string | undefined {
  const fault = error instanceof OrderFailure ? error.fault : undefined
  return fault?.type === 'problem' ? fault.problem : undefined
}

function describe(fault: OrderFault): string {
  switch (fault.type) {
    case 'unreachable':
      return fault.reason
    case 'clock':
      return `this clock is ${Math.round(fault.aheadMs / 1000)} s ahead of the authority's`
    case 'problem':
      return `${fault.problem}: ${fault.detail}`
    case 'order-lost':
      return 'the order is gone'
  }
}
