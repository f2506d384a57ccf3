// Confines a command of the role `deploy` to its stack. The decisive check looks at the objects that
// the command has written, so creations, updates and rollbacks share one rule. An earlier check of
// the command itself keeps its errors from revealing anything about other stacks.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { CodedError, hasCode } from '../../base/error.ts'
import { sanitizeText } from '../../base/text.ts'
import { isTaskChange } from '../../control/task-change.ts'
import type { Annotations } from '../../object/meta.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { versionLabel } from '../../object/secret.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import { registryOfTask } from '../../spec/image.ts'
import { withoutProtections } from '../../spec/protections.ts'
import { withContainer } from '../../spec/same-service.ts'
import { validateService } from '../../spec/validate-service.ts'
import { familyNameOf } from '../../store/backup-targets.ts'
import type { Draft } from '../../store/draft.ts'
import { hostsOf } from '../../store/hosts.ts'
import type { NamedKind } from '../../store/view.ts'
import type { Command } from '../command.ts'
import type { Edit, Outcome } from './edits.ts'
import { formatGrants, grantRemedy, missingGrants } from './grants.ts'
import { dataNeeds, isShared, networkNeeds, serviceNeeds } from './needs.ts'
import { isOwnName, type Scope } from './scope.ts'
import { checkSharedHosts } from './shared-hosts.ts'
import {
  beyondGrantsWarning,
  delegatedStacks,
  isMember,
  isMemberKind,
  memberNeeds,
  refuseOverlap,
  type StackMember,
  specsOf,
} from './stack.ts'

interface Confinement {
  readonly command: Command
  readonly stack: string
  /** The services whose protections a step of a rollout continues. */
  readonly predecessors: readonly ServiceSpec[]
  /** True if the command needs no grants. It is still confined to the stack's own objects. */
  readonly isExempt: boolean
  readonly run: () => Outcome
}

interface CommandScope extends Scope {
  readonly predecessors: readonly ServiceSpec[]
}

/** Calls `run`, and throws `forbidden` if the command reaches beyond the stack and its grants. */
export function runConfined(
  draft: Draft,
  { command, stack, predecessors, isExempt, run }: Confinement,
): Outcome {
  const own = command.type === 'service.update' ? draft.get('service', command.id)?.spec : undefined
  const scope = {
    view: draft,
    stack,
    predecessors: own === undefined ? predecessors : [own, ...predecessors],
  }
  checkCommand(command, scope, { isExempt })
  const hosts = hostsOf(draft)
  const { answer, edits } = run()
  // Each service among the edits is checked, so its tasks may change too.
  const serviceIds = edits.flatMap(({ before }) => (before?.kind === 'service' ? [before.id] : []))
  for (const { before, after } of edits) {
    // A network remembers the last address that it gave to a service, also to one of another stack.
    if (before?.kind === 'network' && after?.kind === 'network' && before.spec === after.spec)
      continue
    // The first use of a feature raises the state level, which all managers must already support.
    if (before?.kind === 'cluster' && after?.kind === 'cluster') {
      const { stateLevel, version, updatedAtMs } = after
      if (equal({ ...before, stateLevel, version, updatedAtMs }, after)) continue
    }
    // A volume remembers a removed service, which has already been allowed to mount it.
    if (before?.kind === 'volume' && after?.kind === 'volume') {
      const { database, left, version, updatedAtMs } = after
      if (equal({ ...before, database, left, version, updatedAtMs }, { ...after, database, left }))
        continue
    }
    // `stack sync --force` changes the source, and the removal of a stack removes its revisions.
    if (
      before?.kind === 'stack' &&
      before.name === stack &&
      equal(before.grants, after?.kind === 'stack' ? after.grants : [])
    )
      continue
    for (const object of [before, after]) {
      if (object === undefined) continue
      if (isMember(object)) checkOwner(object.kind, object.spec, scope)
      else if (object.kind !== 'task' || !serviceIds.includes(object.serviceId)) {
        throw new CodedError(
          'forbidden',
          `the role deploy cannot change an object of kind ${object.kind}`,
        )
      }
    }
    if (isExempt || !isMember(after)) continue
    const subject = `${after.kind} ${after.spec.name}`
    if (after.kind !== 'service') checkGrants(subject, memberNeeds(after, scope), scope)
    else if (before?.kind !== 'service' || before.spec !== after.spec)
      checkGrants(subject, changeNeeds(after.spec, scope), scope)
  }
  if (!isExempt) checkSharedHosts(hosts, scope)
  const warnings = edits.flatMap((edit) => dropLogins(draft, edit, command))
  for (const { before } of edits)
    if (before?.kind === 'service') dropPrivilegedSpecs(draft, before, scope)
  return { answer: { ...answer, warnings: [...answer.warnings, ...warnings] }, edits }
}

/** Returns the grants that a spec needs. A protection that the service already has needs none. */
export function changeNeeds(asked: ServiceSpec, scope: CommandScope): readonly string[] {
  const { predecessors } = scope
  const spec = withoutKeptPropagation(asked, predecessors)
  const needs = serviceNeeds(spec, scope)
  const bare = withoutProtections(spec, (label) =>
    predecessors.some(({ labels }) => labels[label] === spec.labels[label]),
  )
  if (bare === spec) return needs
  const had = new Set(predecessors.flatMap((each) => serviceNeeds(each, scope)))
  const needed = new Set(serviceNeeds(bare, scope))
  return needs.filter((need) => needed.has(need) || !had.has(need))
}

/** Releases up to 0.3.0 allowed shared propagation with `bind-ro`, so unchanged mounts may keep it. */
function withoutKeptPropagation(
  spec: ServiceSpec,
  predecessors: readonly ServiceSpec[],
): ServiceSpec {
  const { mounts = [] } = spec.task.container
  const byTarget = ({ task }: ServiceSpec): unknown =>
    task.container.mounts?.toSorted((a, b) => (a.target < b.target ? -1 : 1))
  if (!mounts.some(isShared) || !predecessors.some((each) => equal(byTarget(each), byTarget(spec))))
    return spec
  return withContainer(spec, {
    mounts: mounts.map((each) =>
      isShared(each) ? { ...each, bind: { ...each.bind, propagation: 'rprivate' } } : each,
    ),
  })
}

/** An automatic rollback may restore what ran immediately before, but no older privileges. */
function dropPrivilegedSpecs(draft: Draft, before: Service, scope: CommandScope): void {
  const service = draft.get('service', before.id)
  if (service === undefined) return
  const grants = draft.get('stack', scope.stack)?.grants ?? []
  const isPrivileged = (spec: ServiceSpec | undefined): boolean =>
    spec !== undefined && missingGrants(changeNeeds(spec, scope), grants).length > 0
  const { previousSpec: previous, healthySpec: healthy, ...rest } = service
  // A repeated spec keeps an older previous spec, although its new tasks can fail and roll back to it.
  const isOlder = previous !== before.spec && isTaskChange(before.spec, service.spec)
  const previousSpec = isOlder && isPrivileged(previous) ? before.spec : previous
  const healthySpec = !equal(healthy, previousSpec) && isPrivileged(healthy) ? undefined : healthy
  if (previousSpec !== previous || healthySpec !== healthy)
    draft.put<Service>({ ...rest, ...defined({ previousSpec, healthySpec }) })
}

/**
 * Checks the changes of an administrator, who is not bound by grants. Returns warnings about objects
 * that go beyond their stack's grants. Throws `conflict` for a new stack with an overlapping name.
 */
export function checkAdminEdits(draft: Draft, edits: readonly Edit[]): readonly string[] {
  return edits.flatMap(({ before, after }) => {
    const stack = isMember(after) ? after.spec.labels[namespaceLabel] : undefined
    if (!isMember(after) || stack === undefined) return []
    if (!isMember(before) || before.spec.labels[namespaceLabel] !== stack)
      refuseOverlap(draft, stack)
    if (!belongsTo(after.spec, stack) || !delegatedStacks(draft).includes(stack)) return []
    const scope = { view: draft, stack }
    const needsOf = (member: StackMember): readonly string[] =>
      member.kind === 'service'
        ? changeNeeds(member.spec, { ...scope, predecessors: [member.spec] })
        : memberNeeds(member, scope)
    // An earlier warning has already reported the grants that were missing before.
    const had = isMember(before) && belongsTo(before.spec, stack) ? needsOf(before) : []
    const missing = missingGrants(needsOf(after), [
      ...(draft.get('stack', stack)?.grants ?? []),
      ...had,
    ])
    return missing.length === 0 ? [] : [beyondGrantsWarning(after, missing)]
  })
}

function checkCommand(
  command: Command,
  scope: CommandScope,
  { isExempt }: Pick<Confinement, 'isExempt'>,
): void {
  const [kind = ''] = command.type.split('.')
  if (!isMemberKind(kind)) return
  if ('id' in command) {
    const spec = scope.view.get(kind, command.id)?.spec
    if (spec === undefined || !belongsTo(spec, scope.stack)) {
      const text = `${kind} ${command.id} not found in stack ${scope.stack}, the only stack that this request may change`
      throw new CodedError('not-found', text)
    }
  }
  const request = requestOf(command, scope)
  if (request === undefined || isTargetComparison(command, scope)) return
  checkOwner(kind, request.spec, scope)
  if (isExempt) return
  // Only a valid spec has a bounded size, and the leader does nothing else while it computes needs.
  if (command.type === 'service.create' || command.type === 'service.update')
    validateService(command.spec)
  try {
    checkGrants(`${kind} ${request.spec.name}`, request.needs(), scope)
  } catch (error) {
    // The command's own validation has a better message for an invalid label.
    if (!hasCode(error, 'invalid-argument')) throw error
  }
}

/**
 * A client compares a secret by an update of version 0, which always fails. A key needs this to deploy
 * an unchanged file whose secret is also the target of the cluster's backups.
 */
function isTargetComparison(command: Command, { view }: Scope): boolean {
  const target = view.cluster()?.stateBackup?.targetName
  if (command.type !== 'secret.update' || command.version !== 0 || target === undefined)
    return false
  return view.get('secret', command.id)?.spec.name === familyNameOf(view, target)
}

function requestOf(
  command: Command,
  scope: CommandScope,
): { readonly spec: Annotations; readonly needs: () => readonly string[] } | undefined {
  switch (command.type) {
    case 'service.create':
    case 'service.update':
      if ('rollback' in command && command.rollback) return undefined
      return { spec: command.spec, needs: () => changeNeeds(command.spec, scope) }
    case 'network.create':
      return { spec: command.spec, needs: () => networkNeeds(command.spec) }
    case 'secret.create':
    case 'secret.update':
    case 'config.create':
    case 'config.update':
      return { spec: command.spec, needs: () => dataNeeds(command.spec) }
    default:
      return undefined
  }
}

/** Throws `forbidden` unless the stack may have an object with this name and these labels. */
export function checkOwner(kind: NamedKind, spec: Annotations, scope: Scope): void {
  const { stack } = scope
  const subject = `${kind} ${sanitizeText(spec.name, 80)}`.trimEnd()
  if (!belongsTo(spec, stack)) {
    const text = `${subject} is outside stack ${stack}: its name must begin with ${stack}_ and it must have the label ${namespaceLabel}=${stack}, or an administrator must create it`
    throw new CodedError('forbidden', text)
  }
  // A secret with this label replaces the secret of that name, for example as a certificate.
  const names = [spec.name, spec.labels[versionLabel] || spec.name]
  const foreign = names.find((name) => !isOwnName(scope, kind, name))
  if (foreign === undefined) return
  const text = `${subject} cannot be changed by stack ${stack}, because the name ${sanitizeText(foreign, 80)} is reserved for use outside the stack: choose another name, or let an administrator make the change`
  throw new CodedError('forbidden', text)
}

/** Throws `forbidden` if the stack lacks one of the grants. */
export function checkGrants(
  subject: string,
  needs: readonly string[],
  { view, stack }: Scope,
): void {
  const missing = missingGrants(needs, view.get('stack', stack)?.grants ?? [])
  if (missing.length === 0) return
  const text = `${subject} needs ${formatGrants(missing)}, which stack ${stack} is not allowed to use; ${grantRemedy(stack, missing)}`
  throw new CodedError('forbidden', text)
}

/**
 * Nodes send a service's stored login to the registry of its image. The logins of other authors are
 * therefore dropped if the service may now pull from another registry.
 */
function dropLogins(draft: Draft, { before, after }: Edit, command: Command): readonly string[] {
  if (before?.kind !== 'service' || after?.kind !== 'service') return []
  if (command.type !== 'service.update') return []
  const registry = registryOfTask(before.spec.task)
  if (specsOf(after).every(({ task }) => registryOfTask(task) === registry)) return []
  const isSent = !command.rollback && command.registryAuth !== undefined
  const { registryAuth, previousRegistryAuth, ...rest } = after
  if ((registryAuth ?? previousRegistryAuth) === undefined) return []
  draft.put<Service>(isSent && registryAuth !== undefined ? { ...rest, registryAuth } : rest)
  const warning = `Service ${after.spec.name} has changed its registry, so its stored login was removed. If the image is private, deploy with --with-registry-auth.`
  return isSent ? [] : [warning]
}
