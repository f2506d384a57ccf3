// Draws the plan of a round. The plan depends only on the seed, the round's number and the enabled
// kinds of fault, so a round can be repeated without the rounds before it.

import { below, numberedRandom } from '../../core/base/random.ts'
import { type FaultKind, faults } from './faults.ts'
import { type OperationKind, operations } from './operations.ts'
import { pick } from './site.ts'

export type Step = {
  /** Random numbers from 0 to 1 that select the machine and the variant. */
  readonly target: number
  readonly choice: number
  readonly pauseMs: number
} & (
  | { readonly type: 'operation'; readonly kind: OperationKind }
  | { readonly type: 'fault'; readonly kind: FaultKind; readonly isOnLeader: boolean }
)

export interface Plan {
  readonly seed: number
  readonly round: number
  readonly steps: readonly Step[]
  /** The time between the last step and the repairs. */
  readonly holdMs: number
}

export const faultKinds = Object.keys(faults) as readonly FaultKind[]
const operationKinds = Object.keys(operations) as readonly OperationKind[]
const pausesMs = [0, 0, 300, 1_000, 4_000]
/** The longer times outlast the grace periods, after which `agent status` must report the fault. */
const holdsSeconds = [0, 0, 1, 2, 2, 4, 4, 6, 8, 8, 12, 12, 16, 25, 25, 25, 30, 30, 70, 100]

/** Draws one to three different operations and one or two faults, in a random order. */
export function drawPlan(seed: number, round: number, kinds: readonly FaultKind[]): Plan {
  const random = numberedRandom(round * 2 ** 32 + seed)
  const next = (): number => random.uint32() / 2 ** 32
  const draw = <T>(items: readonly T[], countMax: number): readonly T[] =>
    Array.from({ length: 1 + below(random, countMax) }, () => pick(items, next()))
  const steps: Step[] = []
  const insert = (step: Step): void => void steps.splice(below(random, steps.length + 1), 0, step)
  for (const kind of new Set(draw(operationKinds, 3))) {
    const pauseMs = pick(pausesMs, next())
    insert({ type: 'operation', kind, target: next(), choice: next(), pauseMs })
  }
  const drawn = draw(kinds, 2)
  const hasSiteFault = drawn.some((kind) => faults[kind].scope === 'site')
  for (const kind of hasSiteFault ? drawn.slice(0, 1) : drawn) {
    const isOnLeader = next() < 0.25 || faults[kind].scope === 'leader'
    const pauseMs = pick(pausesMs, next())
    insert({ type: 'fault', kind, isOnLeader, target: next(), choice: next(), pauseMs })
  }
  return { seed, round, steps, holdMs: 1000 * pick(holdsSeconds, next()) }
}

/**
 * Returns the kinds of fault that the comma-separated lists select. An empty `only` means all kinds.
 */
export function selectFaults<Kind extends string>(
  all: readonly Kind[],
  only: string,
  without: string,
): readonly Kind[] {
  const [wanted, unwanted] = [parseKinds(all, only), parseKinds(all, without)]
  const kinds = (wanted.length > 0 ? wanted : all).filter((kind) => !unwanted.includes(kind))
  if (kinds.length === 0) throw new Error('FAULTS and WITHOUT leave no kind of fault to inject')
  return kinds
}

function parseKinds<Kind extends string>(all: readonly Kind[], list: string): readonly Kind[] {
  return list
    .split(',')
    .filter((name) => name !== '')
    .map((name) => {
      const kind = all.find((each) => each === name)
      if (kind !== undefined) return kind
      throw new Error(`"${name}" is not a kind of fault; the kinds are ${all.join(', ')}`)
    })
}
