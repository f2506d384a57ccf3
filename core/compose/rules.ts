// Docker Compose and `docker stack` give some files different meanings. Each stack follows the rules
// of one of them. The rules are stored in a label of the stack's services, and rules-choice.ts
// chooses the rules of a new stack.

import { rulesLabel } from '../object/stack.ts'

type Labels = Readonly<Record<string, string>>

export const stackRules = ['compose', 'swarm'] as const

export type StackRules = (typeof stackRules)[number]

/** The names of the rules in messages. */
export const rulesTitles: Readonly<Record<StackRules, string>> = {
  compose: "Compose's rules",
  swarm: "Swarm's rules",
}

/** The top-level key with which a Compose file states its rules. */
export const rulesKey = 'x-skep-rules'

/**
 * The rules of a deployed stack. The revision increases whenever the stack switches its rules, so
 * that services which a deployment left out, or which were rolled back, cannot undo the switch.
 */
export interface StoredRules {
  readonly rules: StackRules
  readonly revision: number
}

/** The rules of services without the label, such as those that Docker's CLI deploys. */
const unlabelled: StoredRules = { rules: 'swarm', revision: 0 }

/** Returns the rules of a deployed stack, given the labels of each of its services. */
export function storedRules(services: readonly (Labels | undefined)[]): StoredRules {
  let newest = unlabelled
  for (const labels of services) {
    const [, name, number = '1'] = /^(\w+)(?::(\d{1,9}))?$/.exec(labels?.[rulesLabel] ?? '') ?? []
    const rules = stackRules.find((each) => each === name)
    const revision = Number(number)
    if (rules !== undefined && revision > newest.revision) newest = { rules, revision }
  }
  return newest
}

/**
 * Returns the labels that record `rules` on the services of a stack. A stack that has always followed
 * Swarm's rules needs no label, so its services are the same as those that Docker's CLI deploys.
 */
export function rulesLabels(rules: StackRules, stored: StoredRules = unlabelled): Labels {
  const revision = stored.revision + (rules === stored.rules ? 0 : 1)
  if (revision === 0) return {}
  return { [rulesLabel]: revision === 1 ? rules : `${rules}:${revision}` }
}
