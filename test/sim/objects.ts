// Checks whether a recorded history of operations on named objects is linearizable. Clients create,
// update, remove and read the objects. Rejections are checked like other responses: if a client is
// told that a name is in use, the name must have been in use at some moment during the request.
//
// Names are independent, so each name is checked separately. The checker searches for an order of
// the operations that respects real time and explains every outcome (Wing and Gong, "Testing and
// Verifying Concurrent Objects", 1993), and caches the states that it has visited (Lowe, 2017). An
// operation without a response may take effect at any time after its start, or never.

/** An object as a client has read it. `initial` never changes, but `value` does. */
export interface Seen {
  readonly id: string
  readonly version: number
  /** The value with which the object was created. It is unique to the object. */
  readonly initial: string
  readonly value: string
}

/** A requested operation. Every value is written only once. */
export type Act =
  | { readonly type: 'create'; readonly value: string }
  /** An update succeeds only if the object has not changed since it was read. */
  | { readonly type: 'update'; readonly target: Seen; readonly value: string }
  | { readonly type: 'remove'; readonly target: Seen }
  | { readonly type: 'read' }

export type Refused = 'already-exists' | 'not-found' | 'out-of-sequence'
export type Outcome = 'done' | Refused | { readonly seen: Seen | undefined }

export interface ObjectOperation {
  readonly name: string
  readonly act: Act
  /**
   * The outcome is undefined if no response arrived, or if the response does not say whether the
   * operation was performed.
   */
  readonly outcome: Outcome | undefined
  readonly begin: number
  readonly end: number
}

/** The number of most recent operations that a failure message lists. */
const shownMax = 20

type State = Pick<Seen, 'initial' | 'value'> | undefined

/**
 * Describes the first outcome that no order explains, or returns undefined if the history is
 * linearizable.
 */
export function findObjectAnomaly(operations: readonly ObjectOperation[]): string | undefined {
  for (const own of Map.groupBy(operations, ({ name }) => name).values()) {
    if (isLinearizable(own)) continue
    // Find the first response that makes the history impossible, and the operations that precede
    // it.
    const answered = own.filter(({ outcome }) => outcome !== undefined)
    const untrue = answered
      .sort((a, b) => a.end - b.end)
      .find(({ end }) => !isLinearizable(upTo(own, end)))
    const history = upTo(own, untrue?.end ?? Infinity)
      .map(describe)
      .slice(-shownMax)
    return `${untrue === undefined ? own[0]?.name : describe(untrue)} is impossible after ${history.join('; ')}`
  }
  return undefined
}

/** Returns the history as it was known at the given moment. */
function upTo(operations: readonly ObjectOperation[], moment: number): readonly ObjectOperation[] {
  return operations
    .filter(({ begin }) => begin <= moment)
    .map((operation) =>
      operation.end <= moment ? operation : { ...operation, outcome: undefined },
    )
    .sort((a, b) => a.begin - b.begin)
}

function isLinearizable(operations: readonly ObjectOperation[]): boolean {
  const known = new Set<string>()
  const search = (done: bigint, state: State): boolean => {
    const place = `${done.toString(36)} ${state?.value}`
    if (known.has(place)) return false
    known.add(place)
    const left = operations.flatMap((operation, at) =>
      (done >> BigInt(at)) & 1n ? [] : [{ operation, at }],
    )
    const isAnswered = ({ operation }: { readonly operation: ObjectOperation }): boolean =>
      operation.outcome !== undefined
    const firstEnd = Math.min(...left.filter(isAnswered).map(({ operation }) => operation.end))
    if (firstEnd === Infinity) return true
    return left.some(({ operation, at }) => {
      if (operation.begin > firstEnd) return false
      const next = after(state, operation)
      return next !== 'impossible' && search(done | (1n << BigInt(at)), next)
    })
  }
  return search(0n, undefined)
}

/**
 * Returns the state after the operation, or 'impossible' if the operation cannot have its outcome
 * in this state.
 */
function after(state: State, { act, outcome }: ObjectOperation): State | 'impossible' {
  if (act.type === 'read') {
    // A read without a response carries no information.
    if (outcome === undefined || typeof outcome === 'string') return 'impossible'
    const { seen } = outcome
    return seen?.initial === state?.initial && seen?.value === state?.value ? state : 'impossible'
  }
  const refused = refusalOf(state, act)
  if ((outcome ?? 'done') !== (refused ?? 'done')) return 'impossible'
  if (refused !== undefined) return state
  if (act.type === 'create') return { initial: act.value, value: act.value }
  return act.type === 'remove' ? undefined : { initial: act.target.initial, value: act.value }
}

/**
 * Returns the reason why the operation must be rejected in this state, or undefined if it must
 * succeed.
 */
function refusalOf(state: State, act: Exclude<Act, { type: 'read' }>): Refused | undefined {
  if (act.type === 'create') return state === undefined ? undefined : 'already-exists'
  if (state?.initial !== act.target.initial) return 'not-found'
  const isOld = act.type === 'update' && state.value !== act.target.value
  return isOld ? 'out-of-sequence' : undefined
}

function describe({ name, act, outcome, begin, end }: ObjectOperation): string {
  const target = 'target' in act ? ` ${act.target.initial}=${act.target.value}` : ''
  const value = 'value' in act ? ` to ${act.value}` : ''
  const answer =
    outcome === undefined || typeof outcome === 'string'
      ? (outcome ?? 'no answer')
      : outcome.seen === undefined
        ? 'nothing'
        : `${outcome.seen.initial}=${outcome.seen.value}`
  const [from, until] = [begin, end].map((moment) => Number(moment.toFixed(2)))
  return `${from}-${until} ${act.type} ${name}${target}${value}: ${answer}`
}
