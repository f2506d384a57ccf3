// Minimizes a failing plan. It removes steps, nodes, parts and settings for as long as the plan still fails.

import type { Plan } from './plan.ts'

export function shrink(first: Plan, isFailing: (plan: Plan) => boolean): Plan {
  let plan = first
  // A success continues at the same place, which then holds the next candidate.
  for (let at = 0, next = simpler(plan)[0]; next !== undefined; next = simpler(plan)[at]) {
    if (isFailing(next)) plan = next
    else at++
  }
  return plan
}

function without<T extends object>(value: T, key: string): T {
  return Object.fromEntries(Object.entries(value).filter(([name]) => name !== key)) as T
}

/** Returns the copies of a value that each lack one of its optional fields. */
function reduced<T extends object>(value: T, required: RegExp): readonly T[] {
  return Object.keys(value).flatMap((key) => (required.test(key) ? [] : without(value, key)))
}

function simpler(plan: Plan): readonly Plan[] {
  const { steps, parts, nodes, odd } = plan
  const withoutPart = (key: string): Plan['parts'] =>
    parts.flatMap((each) => (each.key === key ? [] : { ...each, needs: without(each.needs, key) }))
  return [
    ...steps.map((_, at) => ({ ...plan, steps: steps.toSpliced(at, 1) })).reverse(),
    ...Object.keys(odd).map((name) => ({ ...plan, odd: without(odd, name) })),
    ...(parts.length > 1 ? parts : []).map(({ key }) => ({ ...plan, parts: withoutPart(key) })),
    ...(nodes.length > 3 ? [{ ...plan, nodes: nodes.slice(0, -1) }] : []),
    ...reduced(plan, /^(isFleet|parts|nodes|odd|steps)$/),
    ...parts.flatMap((part, at) =>
      [
        ...reduced(part, /^(key|kind|needs|replicas)$/),
        ...reduced(part.needs, /^$/).map((needs) => ({ ...part, needs })),
      ].map((each) => ({ ...plan, parts: parts.with(at, each) })),
    ),
    ...steps.flatMap((step, at) =>
      [
        ...reduced(step, /^(do|keys?|node|forS|replicas|count)$/),
        ...(step.do === 'release' && step.keys.length > 1 && !step.isShifting
          ? // A flaw belongs to the first key, and may make no sense for another kind of part.
            step.keys.flatMap((_, index) =>
              index === 0 && step.flaw ? [] : { ...step, keys: step.keys.toSpliced(index, 1) },
            )
          : []),
      ].map((each) => ({ ...plan, steps: steps.with(at, each) })),
    ),
  ]
}
