// Checks the content of a revision against the rights of its author. The steps of a plan are checked
// when they run, but a plan has no step for an object that it skips or cannot change, and a later
// rollback may apply that object with other rights.
//
// Each object must either describe what the stack already has, or pass the checks of the command that
// would write it. The other fields of a service need no rule: `declared` is only compared, `imageId`
// and `imageOrigin` come from the manager, and any author may send a login.

import { equal } from '../../base/equal.ts'
import { CodedError, hasCode } from '../../base/error.ts'
import { memoized } from '../../base/maps.ts'
import { sanitizeText } from '../../base/text.ts'
import type { Annotations } from '../../object/meta.ts'
import type { NetworkSpec } from '../../object/network.ts'
import { versionLabel } from '../../object/secret.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import { newFileId, type RevisionFile, type StackContent } from '../../object/stack-revision.ts'
import { isSameService, withNetworks, writtenSpec } from '../../spec/same-service.ts'
import { withoutStop } from '../../spec/stopped.ts'
import { checkSupported } from '../../spec/supported.ts'
import { validateFileAnnotations, validateNetwork } from '../../spec/validate.ts'
import { validateService } from '../../spec/validate-service.ts'
import { stackStateOf } from '../../stack/state.ts'
import { predecessorsIn } from '../../stack/succession.ts'
import type { NamedKind } from '../../store/view.ts'
import { changeNeeds, checkGrants, checkOwner } from './confine.ts'
import { dataLabelNeeds } from './label-needs.ts'
import { networkNeeds } from './needs.ts'
import { lookupsOf, type Scope } from './scope.ts'

export interface ContentScope extends Scope {
  /** True for the role `deploy`. The content of other roles only has to be valid. */
  readonly isConfined: boolean
  /** True if secrets and configs may still have to be uploaded. */
  readonly isPreview?: boolean
}

/** An object that the author could not apply. */
export interface ContentFault {
  readonly kind: NamedKind
  /** The spec or the file, as it appears in the content. */
  readonly object: Annotations
  readonly error: CodedError
}

/** Throws for the first object that the author could not apply now. */
export function checkContent(content: StackContent, scope: ContentScope): void {
  const [fault] = contentFaults(content, scope)
  if (fault !== undefined) throw fault.error
}

/** Yields the objects that the author could not apply now. The view must not change meanwhile. */
export function* contentFaults(
  { services, networks, files }: StackContent,
  given: ContentScope,
): Generator<ContentFault, void, undefined> {
  const specs = services.map(({ spec }) => spec)
  const scope = { ...given, lookups: lookupsOf(given), specs }
  function* faultsOf(
    kind: NamedKind,
    object: Annotations,
    check: () => void,
  ): Generator<ContentFault> {
    try {
      if (scope.isConfined && !belongsTo(object, scope.stack)) checkOwner(kind, object, scope)
      check()
    } catch (cause) {
      if (!(cause instanceof CodedError)) throw cause
      // A refusal by the access rules already names its object.
      const text = `${kind} ${sanitizeText(object.name, 80)}: ${cause.message}`
      const error = cause.code === 'forbidden' ? cause : new CodedError(cause.code, text, { cause })
      yield { kind, object, error }
    }
  }
  for (const spec of networks) yield* faultsOf('network', spec, () => checkNetwork(spec, scope))
  for (const file of files) yield* faultsOf(file.kind, file, () => checkFile(file, scope))
  for (const spec of specs) yield* faultsOf('service', spec, () => checkService(spec, scope))
}

interface CheckScope extends ContentScope {
  /** All services of the content. */
  readonly specs: readonly ServiceSpec[]
}

function checkNetwork(spec: NetworkSpec, scope: CheckScope): void {
  if (equal(spec, scope.view.named('network', spec.name)?.spec)) return
  validateNetwork(spec)
  if (!scope.isConfined) return
  checkOwner('network', spec, scope)
  checkGrants(`network ${spec.name}`, networkNeeds(spec), scope)
}

function checkFile(file: RevisionFile, scope: CheckScope): void {
  const { kind, id, name, labels } = file
  const stored = scope.view.get(kind, id)?.spec
  const isNewest =
    kind === 'config' ||
    lookupsOf(scope)
      .secrets()
      .get(labels[versionLabel] ?? name)?.id === id
  if (isNewest && stored?.name === name && equal(stored.labels, labels)) return
  validateFileAnnotations(kind, file)
  // The error is the same for an unknown ID and for the ID of another stack's object.
  if (stored?.name !== name && !(scope.isPreview && [newFileId, ''].includes(id))) {
    const text = `no ${kind} of this name has the ID "${sanitizeText(id, 80)}": upload it, and deploy again`
    throw new CodedError('not-found', text)
  }
  if (!scope.isConfined) return
  for (const each of [file, stored ?? file]) checkOwner(kind, each, scope)
  checkGrants(`${kind} ${name}`, dataLabelNeeds(labels), scope)
}

function checkService(written: ServiceSpec, scope: CheckScope): void {
  const { view } = scope
  const own = view.named('service', written.name)?.spec
  const running = own && writtenSpec(withoutStop(own), (id) => view.get('network', id)?.spec.name)
  if (equal(written, running)) return
  const spec = withNetworks(written, (name) => view.named('network', name)?.id)
  validateService(spec)
  checkSupported(spec)
  if (!scope.isConfined) return
  checkOwner('service', spec, scope)
  const checkNeeds = (others: readonly ServiceSpec[]): void => {
    const predecessors = own === undefined ? others : [own, ...others]
    checkGrants(`service ${spec.name}`, changeNeeds(spec, { ...scope, predecessors }), scope)
  }
  try {
    checkNeeds([])
  } catch (error) {
    if (!hasCode(error, 'forbidden')) throw error
    // These two excuses are rare, and are too slow to compute for every service of a large stack.
    if (running !== undefined && isSameService(written, running)) return
    checkNeeds(predecessorFinder(scope)(written).map(([, each]) => each))
  }
}

const predecessorFinder = memoized(({ view, stack, specs }: CheckScope) =>
  predecessorsIn(stackStateOf(view, stack, true), new Map(specs.map((spec) => [spec.name, spec]))),
)
