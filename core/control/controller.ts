// Controllers: functions that look at one service and write down what is missing to its desired
// state. How to write one: read the draft, write to the draft, remember nothing. What must be
// remembered stands in an object, so that a new leader just carries on; when it is to be looked at
// again without anybody changing anything, ask for it with `wake`.

import type { NodeId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import type { Draft } from '../store/draft.ts'

export interface ControlContext {
  readonly random: Random
  /** Look at this service again at that time. The earliest of several calls counts. */
  readonly wake: (atMs: number) => void
  /** False for a node of which this leader has not heard: what is known of its tasks may be old. */
  readonly isHeard: (node: NodeId) => boolean
}

/** The draft and what else a controller needs, for one service. */
export interface ControlPass extends ControlContext {
  readonly draft: Draft
}

/**
 * Memoization for what each task of a service would ask anew: an answer is found once for a key, and forgotten with
 * the pass. The key holds all that a controller may change of the question.
 */
export function oncePerPass<T>(): (pass: ControlPass, key: string, find: () => T) => T {
  const passes = new WeakMap<ControlPass, Map<string, { readonly value: T }>>()
  return (pass, key, find) => {
    const answers = passes.get(pass) ?? new Map<string, { readonly value: T }>()
    const answer = answers.get(key) ?? { value: find() }
    passes.set(pass, answers.set(key, answer))
    return answer.value
  }
}
