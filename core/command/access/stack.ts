// Implements the commands that change a stack's grants, and the rules for handing a stack over to a
// deploy key or a repository.

import { CodedError } from '../../base/error.ts'
import { asId, type StackId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { sanitizeText } from '../../base/text.ts'
import { trackVolumes } from '../../control/volume/volumes.ts'
import { type AccessCommand, stateOfKey } from '../../object/access/access-key.ts'
import { lanDriver } from '../../object/lan.ts'
import { isDnsName } from '../../object/meta.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import type { ClusterObject, ObjectOf } from '../../object/object.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import { belongsTo, type Stack } from '../../object/stack.ts'
import type { Draft, Unstamped } from '../../store/draft.ts'
import type { NamedKind, View } from '../../store/view.ts'
import type { CommandAnswer } from '../command.ts'
import { formatGrants, isHostAccess, missingGrants, parseGrant } from './grants.ts'
import { dataNeeds, networkNeeds, serviceNeeds } from './needs.ts'
import type { Scope } from './scope.ts'

/** Every change by a deploy key is compared with all grants of its stack. */
const grantsMax = 1_000

/** A service, network, secret or config. */
export type StackMember = ObjectOf<NamedKind>

const memberKinds: readonly NamedKind[] = ['service', 'network', 'secret', 'config']

export function isMemberKind(kind: string): kind is NamedKind {
  return memberKinds.some((each) => each === kind)
}

export function isMember(object: ClusterObject | undefined): object is StackMember {
  return object !== undefined && isMemberKind(object.kind)
}

/** Returns the stack's grants. If none are stored yet, these are the grants that it already uses. */
export function grantsOfStack(view: View, stack: string): readonly string[] {
  const stored = view.get('stack', stack)?.grants
  if (stored !== undefined) return stored
  const used = membersOf(view, stack).flatMap((member) => memberNeeds(member, { view, stack }))
  return missingGrants(used, [])
}

/**
 * Returns the stack's object, or a new object that is not stored yet. Throws `invalid-argument` for
 * an invalid name, and `conflict` if the name overlaps with the name of another stack.
 */
export function openStack(draft: Draft, name: string): Unstamped<Stack> {
  if (!isDnsName(name) || name.length > limits.nameCharactersMax) {
    const text = `invalid stack name "${sanitizeText(name, 80)}": use at most ${limits.nameCharactersMax} letters, digits, "-" and "_", and begin and end with a letter or digit`
    throw new CodedError('invalid-argument', text)
  }
  const labelled = allMembers(draft).map(({ spec }) => spec.labels[namespaceLabel] ?? '')
  const other = [...labelled, ...delegatedStacks(draft)].find((each) => overlaps(each, name))
  if (other !== undefined) {
    const text = `stack ${name} cannot have a deploy key, a source or grants while stack ${sanitizeText(other, 80)} exists, because their volumes cannot be told apart by name: give one of the stacks another name`
    throw new CodedError('conflict', text)
  }
  const id = asId<StackId>(name)
  return draft.get('stack', id) ?? { kind: 'stack', id, name, grants: grantsOfStack(draft, name) }
}

/** Stores the stack's object. It is never removed, or the next key would get denied grants back. */
export function putStack(draft: Draft, stack: Unstamped<Stack>): void {
  // Existing volumes are adopted only while the state level is low, and this object raises the level.
  trackVolumes(draft)
  draft.put<Stack>(stack)
}

/** Throws `conflict` if a deploy key or a source of another stack could use this stack's volumes. */
export function refuseOverlap(draft: Draft, name: string): void {
  const other = delegatedStacks(draft).find((each) => overlaps(each, name))
  if (other === undefined) return
  const text = `stack ${sanitizeText(name, 80)} cannot be created while stack ${other} has a deploy key or a source, because their volumes cannot be told apart by name: choose another name, for example with "-" instead of "_"`
  throw new CodedError('conflict', text)
}

export function allowGrants(
  draft: Draft,
  command: Extract<AccessCommand, { type: 'stack.allow' }>,
): CommandAnswer {
  const added = command.grants.map(parseGrant)
  const stack = openStack(draft, command.stack)
  const grants = [...new Set([...stack.grants, ...added])].sort()
  if (grants.length > grantsMax) {
    const text = `stack ${stack.name} would have ${grants.length} grants, but the limit is ${grantsMax}: remove some first`
    throw new CodedError('resource-exhausted', text)
  }
  putStack(draft, { ...stack, grants })
  const risky = added.filter(isHostAccess)
  const warning = `Anyone who can deploy stack ${stack.name} may be able to take control of its nodes through ${formatGrants(risky)}.`
  const ofLan = `With network-option:${lanDriver}, anyone who can deploy stack ${stack.name} can pose as any device on the LANs of its nodes.`
  const warnings = [
    risky.length > 0 && warning,
    added.includes(`network-option:${lanDriver}`) && ofLan,
  ]
  return { id: stack.id, warnings: warnings.filter((each) => each !== false) }
}

/** Removes grants. The warnings name the objects that still use them. Throws `not-found`. */
export function denyGrants(
  draft: Draft,
  command: Extract<AccessCommand, { type: 'stack.deny' }>,
): CommandAnswer {
  const stack = draft.get('stack', command.stack) ?? openStack(draft, command.stack)
  const denied = command.grants.map((text) =>
    stack.grants.includes(text) ? text : parseGrant(text),
  )
  const unknown = denied.filter((grant) => !stack.grants.includes(grant))
  if (unknown.length > 0) {
    const text = `stack ${stack.name} does not have the grant ${formatGrants(unknown)}: "agent stack allow ${stack.name}" lists its grants`
    throw new CodedError('not-found', text)
  }
  const grants = stack.grants.filter((grant) => !denied.includes(grant))
  const warnings = membersOf(draft, stack.name).flatMap((member) => {
    const needs = memberNeeds(member, { view: draft, stack: stack.name })
    const lost = missingGrants(
      needs.filter((need) => missingGrants([need], denied).length === 0),
      grants,
    )
    if (lost.length === 0) return []
    if (member.kind === 'service') draft.put<Service>({ ...member, revokedIndex: draft.index })
    return [beyondGrantsWarning(member, lost)]
  })
  putStack(draft, { ...stack, grants })
  return { id: stack.id, warnings }
}

export function beyondGrantsWarning(
  { kind, spec }: StackMember,
  missing: readonly string[],
): string {
  const [stack, grants] = [spec.labels[namespaceLabel], formatGrants(missing)]
  return `The ${kind} ${spec.name} keeps working, but a deploy key or a followed repository can no longer update it, because stack ${stack} lacks the grant ${grants}. To allow that, run "agent stack allow ${stack} ${grants}".`
}

/** Returns the specs that the service runs or may roll back to. */
export function specsOf({ spec, previousSpec, healthySpec }: Service): readonly ServiceSpec[] {
  return [spec, previousSpec, healthySpec].filter((each) => each !== undefined)
}

export function memberNeeds(member: StackMember, scope: Scope): readonly string[] {
  if (member.kind === 'service') return specsOf(member).flatMap((spec) => serviceNeeds(spec, scope))
  return member.kind === 'network' ? networkNeeds(member.spec) : dataNeeds(member.spec)
}

function allMembers(view: View): readonly StackMember[] {
  return memberKinds.flatMap((kind) => view.all(kind))
}

function membersOf(view: View, stack: string): readonly StackMember[] {
  return allMembers(view).filter(({ spec }) => belongsTo(spec, stack))
}

/** The volume shop_eu_data could be "data" of stack shop_eu, or "eu_data" of stack shop. */
function overlaps(one: string, other: string): boolean {
  return one !== '' && other !== '' && (one.startsWith(`${other}_`) || other.startsWith(`${one}_`))
}

/** Returns the names of the stacks that have an active deploy key or a source. */
export function delegatedStacks(draft: Draft): readonly string[] {
  const withKeys = draft.all('credential').flatMap((key) => {
    const isActive = key.type === 'key' && stateOfKey(key, draft.nowMs) === 'active'
    return isActive && key.rights.role === 'deploy' ? [key.rights.stack] : []
  })
  return [...withKeys, ...draft.all('stack').flatMap(({ name, source }) => (source ? [name] : []))]
}
