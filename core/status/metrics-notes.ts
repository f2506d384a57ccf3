// Names the nodes that serve metrics on a public address. This is a note and not a problem, because a
// firewall outside the machine may protect the port.

import { nodeName } from '../object/node.ts'
import { isPublicMetrics } from '../object/public-metrics.ts'
import type { View } from '../store/view.ts'
import { formatNames } from './wording.ts'

export function metricsNotes(view: View): readonly string[] {
  const nodes = view
    .all('node')
    .filter(({ description }) => description?.findings?.some(isPublicMetrics))
  if (nodes.length === 0) return []
  return [
    `The metrics of ${formatNames(nodes.map(nodeName).sort())} have no authentication and are on a public address. Unless a firewall protects the port, give --metrics-addr a private address.`,
  ]
}
