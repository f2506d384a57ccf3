// Implements the alert-related parts of commands. It limits the number of alert targets, and stores
// which alerts the leader has sent.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { alertLabel, isAlertTarget } from '../object/alert.ts'
import type { Cluster } from '../object/cluster.ts'
import type { SecretSpec } from '../object/secret.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import type { Command, CommandAnswer } from './command.ts'

/**
 * Throws `failed-precondition` if this secret would exceed the limit on alert targets, or if a
 * manager does not know its format.
 */
export function checkAlertSecret(draft: Draft, spec: SecretSpec): void {
  if (!isAlertTarget(spec)) return
  if (spec.labels[alertLabel] === 'slack') requireCapability(draft, 'slack-alerts')
  const others = draft
    .all('secret')
    .filter((each) => isAlertTarget(each.spec) && each.spec.name !== spec.name)
  if (others.length < limits.alertTargetsMax) return
  const text = `secret ${spec.name}: the cluster already has ${others.length} alert receivers, and the limit is ${limits.alertTargetsMax}: remove one of those listed by "agent secret ls --filter label=${alertLabel}"`
  throw new CodedError('failed-precondition', text)
}

/** Replaces the stored notification state. If there are no alert targets, the state is deleted. */
export function storeAlertState(
  draft: Draft,
  { told }: Extract<Command, { type: 'cluster.told' }>,
): CommandAnswer {
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  const { told: _before, ...rest } = cluster
  const versions = { from: settingsVersionOf(cluster), to: draft.index }
  draft.put<Cluster>(told.targets.length === 0 ? rest : { ...rest, told: { ...told, versions } })
  return { id: cluster.id, warnings: [] }
}

/**
 * Returns the version of the cluster object, ignoring later changes that affected only the alert
 * state (`told`).
 */
export function settingsVersionOf({ told, version }: Cluster): number {
  return told?.versions.to === version ? told.versions.from : version
}
