// Checks whether a node can attach a task to the task's overlay networks.

import { isNodeNetwork } from '../object/network.ts'
import { type Node, nodeName } from '../object/node.ts'
import { conflictingRoute } from '../object/node-routes.ts'
import type { Task } from '../object/task.ts'
import type { View } from '../store/view.ts'

/** Returns the reason why the node cannot provide the task's networks, or undefined if it can. */
export function networkFault(
  view: Pick<View, 'get'>,
  node: Node,
  task: Pick<Task, 'spec'>,
): string | undefined {
  const networks = task.spec.networks.filter(({ target }) => !isNodeNetwork(target))
  if (networks.length === 0) return undefined
  const own = node.description?.network
  if (own === undefined) {
    return `node ${nodeName(node)} does not report which networks it supports: upgrade its agent`
  }
  if (own.missing.length > 0) {
    return `node ${nodeName(node)} does not support overlay networks: ${own.missing.join('; ')}`
  }
  for (const { target } of networks) {
    const network = view.get('network', target)
    const route = network === undefined ? undefined : conflictingRoute(node, network)
    if (route === undefined) continue
    return `network ${network?.spec.name} overlaps ${route.text} of node ${nodeName(node)}`
  }
  return undefined
}
