// Decides which service, task or container a name stands for. The CLI and the agent's socket collect
// the meanings that they know, and share this decision.
//
// Any author of a stack may choose a `container_name`, so it never hides a name or an ID. Whether a
// task runs plays no part, because a name must not pass to another object during an outage.

import { CodedError } from '../base/error.ts'

export type Match =
  /** An ID in full or as listings shorten it, or the full name of a task, which ends with its ID. */
  | 'id'
  /** The name of a service, a slot or a standalone container. */
  | 'name'
  /** The name of a service or slot within the project in the current directory. */
  | 'short-name'
  | 'container-name'
  | 'id-prefix'
  /** A short word such as "db", with which an ID begins, probably by chance. */
  | 'chance'

export interface Meaning {
  readonly match: Match
  /** The object in a message, such as "service shop_web". */
  readonly title: string
  /** A name that selects only this object. Meanings with the same reference do not conflict. */
  readonly reference: string
}

/** The matches that each match takes precedence over. Any other pair is ambiguous. */
const overruled: Readonly<Record<Match, readonly Match[]>> = {
  id: ['name', 'short-name', 'container-name', 'id-prefix', 'chance'],
  name: ['container-name', 'id-prefix', 'chance'],
  'short-name': ['container-name', 'chance'],
  'container-name': ['chance'],
  'id-prefix': [],
  chance: [],
}

/** The number of characters that listings show of an ID. */
const shortIdLength = 12

/** Returns the meaning that takes precedence, if there is any. Throws `conflict` if several remain. */
export function chooseMeaning<T extends Meaning>(
  name: string,
  meanings: readonly T[],
): T | undefined {
  const losing = new Set(meanings.flatMap(({ match }) => overruled[match]))
  const left = meanings.filter(({ match }) => !losing.has(match))
  const distinct = new Map(left.map((meaning) => [meaning.reference, meaning]))
  if (distinct.size > 1) throw ambiguityError(name, [...distinct.values()])
  return left[0]
}

export function ambiguityError(name: string, meanings: readonly Meaning[]): CodedError {
  const choices = meanings.map(({ reference, title }) => `${reference} for ${title}`)
  return new CodedError('conflict', `${name} is ambiguous: use ${choices.join(', or ')}`)
}

/** Returns how a name matches an ID, or undefined if the ID does not begin with the name. */
export function matchId(name: string, id = ''): Match | undefined {
  if (name === '' || !id.startsWith(name)) return undefined
  if (name.length >= shortIdLength) return 'id'
  return /^[a-z]{1,2}[a-z\d]?$/.test(name) ? 'chance' : 'id-prefix'
}

/** Splits SERVICE or SERVICE.SLOT. The name of a node may contain dots, but that of a service may not. */
export function splitSlot(name: string): { readonly service: string; readonly slot?: string } {
  const [, service, slot] = /^([^.]+)\.(.+)$/.exec(name) ?? []
  return service === undefined || slot === undefined ? { service: name } : { service, slot }
}

/** Reports whether a slot is the number of a replica, which the ID of a task may follow. */
export function isReplicaSlot(slot: string): boolean {
  return /^\d+(\.|$)/.test(slot)
}
