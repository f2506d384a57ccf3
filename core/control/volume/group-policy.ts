// Combines the labels of all services that use a volume group.

import { defined } from '../../base/defined.ts'
import { minuteMs } from '../../base/time.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { trafficProfileLabel } from '../../object/traffic-profile.ts'
import {
  backupScheduleLabel,
  copiesLabel,
  type PausePolicy,
  pauseLabel,
  storagePolicyOf,
} from '../../object/volume/storage-labels.ts'
import type { VolumeGroup } from '../../object/volume/volume-group.ts'
import { volumesOn } from '../../schedule/volumes.ts'
import { labelsOfVolume, liftedLabel } from '../../spec/lifted-labels.ts'
import type { View } from '../../store/view.ts'
import { usesOfGroup, type VolumeUse, volumeUses } from './volume-uses.ts'

export interface GroupPolicy {
  /** The slots that use the group's volumes on the primary. */
  readonly uses: readonly VolumeUse[]
  /** The number of nodes that should hold the volumes, including the primary. */
  readonly copies: number
  readonly wanted?: NonNullable<VolumeGroup['wanted']>
  readonly intervalMs: number
  /** The longest duration of the services that have the failover label. */
  readonly failoverMs?: number
  readonly pause: PausePolicy
  /** The volumes with scheduled backups, each with the first use that has a schedule. */
  readonly backups: readonly { readonly name: string; readonly use: VolumeUse }[]
}

/** A caller that examines several groups should pass `all`, which is costly to compute. */
export function groupPolicyOf(
  view: View,
  group: Pick<VolumeGroup, 'primaryId' | 'names' | 'wanted'>,
  all: readonly VolumeUse[] = volumeUses(view),
): GroupPolicy {
  const uses = usesOfGroup(all, group)
  const policies = uses.map(({ task }) => storagePolicyOf(task.serviceLabels))
  const intervalsMs = policies.flatMap(({ intervalMs }) => intervalMs ?? [])
  const failoversMs = policies.flatMap(({ failoverMs }) => failoverMs ?? [])
  const isMetered = view.cluster()?.spec.labels[trafficProfileLabel] === 'metered'
  const wanted = wantedCopies(uses, group.wanted)
  return {
    uses,
    copies: wanted?.copies ?? 1,
    intervalMs: intervalsMs.length > 0 ? Math.min(...intervalsMs) : (isMetered ? 15 : 1) * minuteMs,
    ...defined({
      wanted,
      failoverMs: failoversMs.length > 0 ? Math.max(...failoversMs) : undefined,
    }),
    pause: pauseOf(uses),
    backups: group.names.flatMap((name) => {
      const use = uses
        .filter(({ names }) => names.includes(name))
        .map((each) => withVolumeLabels(view, each, name))
        .find(({ task }) => task.serviceLabels[backupScheduleLabel])
      return use === undefined ? [] : [{ name, use }]
    }),
  }
}

/**
 * Returns the highest request for copies. The request of a service that was removed stays in force
 * until another service sets the label, because removing a stack must not delete data. The same holds
 * for a label that a stack's service has lost, because deploying an unchanged file can remove it.
 */
function wantedCopies(
  uses: readonly VolumeUse[],
  before: VolumeGroup['wanted'],
): VolumeGroup['wanted'] {
  const requests = uses.map(({ task: { serviceName, serviceLabels } }) => ({
    serviceName,
    copies: storagePolicyOf(serviceLabels).copies,
  }))
  const isDecided = uses.some(
    ({ task: { serviceName, serviceLabels } }) =>
      serviceLabels[copiesLabel] ||
      (serviceName === before?.serviceName && !serviceLabels[namespaceLabel]),
  )
  if (!isDecided) return before
  return requests.filter(({ copies }) => copies > 1).sort((a, b) => b.copies - a.copies)[0]
}

/** A service that must be stopped decides for all. Otherwise the shortest explicit limit applies. */
export function pauseOf(uses: readonly VolumeUse[]): PausePolicy {
  const limitOf = (pause: PausePolicy): number => (pause.type === 'stop' ? 0 : pause.limitMs)
  const [strictest] = uses
    .filter(({ task }) => task.serviceLabels[pauseLabel])
    .map(({ task }) => storagePolicyOf(task.serviceLabels).pause)
    .sort((a, b) => limitOf(a) - limitOf(b))
  return strictest ?? storagePolicyOf({}).pause
}

/** Returns the use with the service's labels as they apply to the backups of one volume. */
function withVolumeLabels(view: View, use: VolumeUse, name: string): VolumeUse {
  const { task, nodeId } = use
  const node = view.get('node', nodeId)
  if (node === undefined || task.serviceLabels[liftedLabel] === undefined) return use
  const { container } = task.spec
  const mounts = (container.mounts ?? []).filter((mount) => {
    const spec = { ...task.spec, container: { ...container, mounts: [mount] } }
    return volumesOn(node, { ...task, spec })[0]?.name === name
  })
  return { ...use, task: { ...task, serviceLabels: labelsOfVolume(task.serviceLabels, mounts) } }
}
