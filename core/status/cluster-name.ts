// Cluster name: what a cluster is called in titles and messages.

import { nameLabel } from '../object/cluster.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'

/** The label skep.name, else the name of the oldest manager. */
export function clusterName(view: Pick<View, 'cluster' | 'all'>): string {
  const given = view.cluster()?.spec.labels[nameLabel] ?? ''
  if (given !== '') return given
  const [first] = view
    .all('node')
    .filter(({ spec }) => spec.role === 'manager')
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1))
  return first === undefined ? '' : nodeName(first)
}
