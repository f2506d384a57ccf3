// Alerts in commands: how many targets there may be, and what the leader writes down of what it has told.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { alertLabel, isAlertTarget } from '../object/alert.ts'
import type { Cluster } from '../object/cluster.ts'
import type { SecretSpec } from '../object/secret.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { Command, CommandAnswer } from './command.ts'

/** Throws failed-precondition if this secret would be one target too many. */
export function checkTargetCount(view: View, spec: SecretSpec): void {
  if (!isAlertTarget(spec)) return
  const others = view
    .all('secret')
    .filter((each) => isAlertTarget(each.spec) && each.spec.name !== spec.name)
  if (others.length < limits.alertTargetsMax) return
  const text = `secret ${spec.name}: the cluster has ${others.length} targets of alerts, and ${limits.alertTargetsMax} are allowed: remove one of "agent secret ls --filter label=${alertLabel}"`
  throw new CodedError('failed-precondition', text)
}

/** In place of what was there; without targets nothing is kept. */
export function keepTold(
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

/** The oldest version of the cluster that differs from this one in `told` alone. */
export function settingsVersionOf({ told, version }: Cluster): number {
  return told?.versions.to === version ? told.versions.from : version
}
