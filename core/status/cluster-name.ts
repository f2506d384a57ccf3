// Determines the name of the cluster that is shown in titles and messages.

import { nameLabel } from '../object/cluster.ts'
import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'

/**
 * Returns the value of the label skep.name, or the name of the oldest manager if that label is not
 * set.
 */
export function clusterName(view: Pick<View, 'cluster' | 'all'>): string {
  const given = view.cluster()?.spec.labels[nameLabel] ?? ''
  if (given !== '') return given
  const [first] = view
    .all('node')
    .filter(({ spec }) => spec.role === 'manager')
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1))
  return first === undefined ? '' : nodeName(first)
}
