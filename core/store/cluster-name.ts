// Determines the name of the cluster that is shown in titles and messages.

import { type Cluster, nameLabel } from '../object/cluster.ts'
import { nodeName } from '../object/node.ts'
import type { Draft } from './draft.ts'
import type { View } from './view.ts'

/** Returns the value of the label skep.name, or else the name of the cluster's first manager. */
export function clusterName(view: Pick<View, 'cluster' | 'all'>): string {
  const cluster = view.cluster()
  return cluster?.spec.labels[nameLabel] || (cluster?.defaultName ?? oldestManager(view))
}

/** Runs `changeRoles`, and stores the default name if the change would have altered it. */
export function keepClusterName(draft: Draft, changeRoles: () => void): void {
  const defaultName = oldestManager(draft)
  changeRoles()
  const cluster = draft.cluster()
  if (cluster === undefined || cluster.defaultName !== undefined) return
  if (oldestManager(draft) !== defaultName) draft.put<Cluster>({ ...cluster, defaultName })
}

function oldestManager(view: Pick<View, 'all'>): string {
  const [first] = view
    .all('node')
    .filter(({ spec }) => spec.role === 'manager')
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1))
  return first === undefined ? '' : nodeName(first)
}
