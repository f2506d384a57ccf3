// Warns when a service begins to need a lease in a cluster that cannot lose a manager. Only a leader
// renews leases, so labels that are meant to protect the service would then stop it.

import { isLeased, onDisconnectLabel } from '../object/lease.ts'
import type { ServiceSpec } from '../object/service.ts'
import { failoverLabel } from '../object/volume/storage-labels.ts'
import type { View } from '../store/view.ts'
import { countManagers, type Voting } from '../store/voters.ts'

export function leaseQuorumWarnings(
  view: View,
  { name, labels }: ServiceSpec,
  before: ServiceSpec | undefined,
  voting: Voting,
): readonly string[] {
  if (!isLeased({ serviceLabels: labels }) || isLeased({ serviceLabels: before?.labels ?? {} }))
    return []
  const { count, remark } = countManagers(view, voting)
  if (view.count('node') < 2 || count >= 3) return []
  const label = labels[failoverLabel] ? failoverLabel : onDisconnectLabel
  return [
    `Service ${name} stops on all nodes if ${count === 2 ? 'either' : 'the only'} manager fails, because the label ${label} needs a leader. Use three managers, or remove the label.${remark}`,
  ]
}
