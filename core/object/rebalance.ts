// Determines which services have requested that their tasks be spread evenly over the nodes.
// core/control/rebalance.ts moves the tasks.

import type { Service } from './service.ts'

/** The service label that enables automatic rebalancing whenever nodes join or return. */
const rebalanceLabel = 'skep.rebalance'

/** Reports whether the service should be rebalanced, because of its label or a one-time request. */
export function isRebalanced({ spec, isRebalancing }: Service): boolean {
  return isRebalancing === true || spec.labels[rebalanceLabel] === 'true'
}

/** Reports whether replicas that a lost node has displaced return to that node automatically. */
export function returnsDisplaced({ spec: { mode, labels } }: Service): boolean {
  return mode.type === 'replicated' && mode.replicas > 1 && labels[rebalanceLabel] !== 'false'
}
