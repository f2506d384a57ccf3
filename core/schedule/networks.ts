// Checks whether a node can attach a task to the task's overlay networks.

import { isNodeNetwork, type Network } from '../object/network.ts'
import { type Node, nodeName } from '../object/node.ts'
import { oldAgentFault } from '../object/node-scope.ts'
import type { Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { cutOffFault, routeFault } from '../store/collisions.ts'
import type { View } from '../store/view.ts'
import { lanFault } from './lan.ts'

type NetworkUser = Pick<Task, 'spec'>

/** Returns the reason why a new task cannot have its networks on the node, or undefined if it can. */
export function networkFault(view: View, node: Node, task: NetworkUser): string | undefined {
  return firstFault(
    { view, node, task },
    (network) =>
      oldAgentFault(node, network) ??
      lanFault(view, node, network) ??
      cutOffFault(view, node, network),
  )
}

/**
 * Reports whether a task that is already on the node has to leave. Most collisions stop no task,
 * because the node has the network already and may work well enough.
 */
export function hasLostNetwork(view: View, node: Node, task: NetworkUser): boolean {
  return firstFault({ view, node, task }, (network) => routeFault(node, network)) !== undefined
}

/** Returns the task's colliding networks, if they keep it from every node that it could use. */
export function blockingNetworks(
  view: View,
  task: Pick<Task, 'spec' | 'nodeId'>,
): readonly Network[] {
  const networks = task.spec.networks.flatMap(({ target }) => view.get('network', target) ?? [])
  if (networks.length === 0) return []
  const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
  const blocking = view
    .all('node')
    .filter(({ status, spec }) => status.state === 'ready' && spec.availability === 'active')
    .filter((node) => (task.nodeId ?? node.id) === node.id && matchesNode(constraints, node))
    .map((node) => networks.find((network) => cutOffFault(view, node, network)))
  return blocking.includes(undefined) ? [] : networks.filter((each) => blocking.includes(each))
}

function firstFault(
  { view, node, task }: { readonly view: View; readonly node: Node; readonly task: NetworkUser },
  faultOf: (network: Network) => string | undefined,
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
    const fault = network && faultOf(network)
    if (fault !== undefined) return fault
  }
  return undefined
}
