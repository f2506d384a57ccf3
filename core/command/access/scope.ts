// Decides whether a name in a spec refers to an object of the spec's own stack. The object need not
// exist yet, because a deployment creates its objects one by one.

import { acmeOf } from '../../object/cluster.ts'
import type { Annotations } from '../../object/meta.ts'
import { type Secret, versionLabel } from '../../object/secret.ts'
import type { ServiceSpec } from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import { familyNameOf } from '../../store/backup-targets.ts'
import type { NamedKind, View } from '../../store/view.ts'
import type { Grant } from './grants.ts'

export interface Scope {
  readonly view: View
  readonly stack: string
  /** Present if many specs are checked against a view that does not change meanwhile. */
  readonly lookups?: Lookups
}

/** The facts that take a pass over the whole cluster. Each is computed when it is first needed. */
export interface Lookups {
  /** Maps each name to the secret that a setting finds under it, which may be a later version. */
  readonly secrets: () => ReadonlyMap<string | undefined, Secret>
  /** The names of the secrets that a setting of the cluster or of another stack reads. */
  readonly reservedSecrets: () => ReadonlySet<string | undefined>
  /** The IDs of the networks that services outside the stack use. */
  readonly sharedNetworks: () => ReadonlySet<string>
}

export function lookupsOf({ view, stack, lookups }: Scope): Lookups {
  if (lookups !== undefined) return lookups
  return {
    secrets: once(() => {
      const byName = new Map<string | undefined, Secret>()
      for (const each of view.all('secret').toSorted((a, b) => a.version - b.version))
        byName.set(each.spec.name, each).set(each.spec.labels[versionLabel], each)
      return byName
    }),
    reservedSecrets: once(() => {
      const others = view.all('stack').filter(({ name }) => name !== stack)
      const target = view.cluster()?.stateBackup?.targetName
      return new Set([
        acmeOf(view.cluster()).dnsSecret,
        target,
        target && familyNameOf(view, target),
        ...others.map(({ source }) => source?.spec.authSecret),
      ])
    }),
    sharedNetworks: once(() => {
      const others = view.all('service').filter(({ spec }) => !belongsTo(spec, stack))
      return new Set(others.flatMap(({ spec }) => spec.task.networks.map(({ target }) => target)))
    }),
  }
}

function once<Result>(make: () => Result): () => Result {
  let result: Result | undefined
  return () => (result ??= make())
}

/** Reports whether the name has the stack's prefix, and no object outside the stack has the name. */
export function isOwnName(scope: Scope, kind: NamedKind, name: string): boolean {
  const { view, stack } = scope
  const isOwn = (object: { readonly spec: Annotations } | undefined): boolean =>
    object === undefined || belongsTo(object.spec, stack)
  if (!name.startsWith(`${stack}_`) || !isOwn(view.named(kind, name))) return false
  if (kind !== 'secret') return true
  const { secrets, reservedSecrets } = lookupsOf(scope)
  return !reservedSecrets().has(name) && isOwn(secrets().get(name))
}

/** Marks a field or label that cannot reach anything outside the stack. */
export const free = 'free'

/** Says what a value needs. Each table of rules is complete, so a new field needs a new rule. */
export type Rule<Value, Context> =
  | typeof free
  | ((value: Value, context: Context) => readonly Grant[])

export interface ServiceScope extends Scope {
  readonly spec: ServiceSpec
}
