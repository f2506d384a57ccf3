// Checks whether a node can attach a task to the task's overlay networks.

import { isNodeNetwork, type Network } from '../object/network.ts'
import { isAvailable, type Node, nodeName } from '../object/node.ts'
import { isLocalNetwork, lacksTap, oldAgentFault } from '../object/node-scope.ts'
import { isEnded, isWanted, type Task } from '../object/task.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { cutOffFault, routeFault } from '../store/collisions.ts'
import { canSplit, hostsOfNetwork, splitFault } from '../store/network-splits.ts'
import type { View } from '../store/view.ts'
import { isAtHome } from './home.ts'
import { lanFault } from './lan.ts'
import { mayHaveVolumes } from './volumes.ts'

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
 * Returns the reason why the task would split one of its networks if it ran on the node. Unlike
 * `networkFault`, the result depends on where the other tasks currently are.
 */
export function networkSplitFault(view: View, node: Node, task: NetworkUser): string | undefined {
  return firstFault({ view, node, task }, (network) =>
    canSplit(view, network) ? splitFault(node, network, claimantsOf(view, network)) : undefined,
  )
}

/**
 * Returns the nodes that have the network's containers. If there are none, the oldest service that can
 * run on only one side decides, even while its node is down or drained. Otherwise the first task to be
 * placed could lock that service out for good.
 */
function claimantsOf(view: View, network: Network): readonly Node[] {
  const hosts = hostsOfNetwork(view, network)
  if (hosts.length > 0) return hosts
  const nodes = view.all('node')
  const waiting = view
    .all('service')
    .filter(({ spec }) => spec.task.networks.some(({ target }) => target === network.id))
    .toSorted((one, other) => one.createdAtMs - other.createdAtMs)
    .flatMap(({ id }) => view.tasksOfService(id))
    .filter((task) => isWanted(task) && !isEnded(task.status.state))
  for (const task of waiting.filter(({ slot }) => slot !== 0)) {
    const constraints = parseConstraints(task.spec.placement?.constraints ?? [])
    const open = nodes.filter(
      (node) =>
        matchesNode(constraints, node) &&
        isAtHome(view, node, task) &&
        mayHaveVolumes(view, node, task),
    )
    if (open.length === 1 || (open.length > 1 && !open.some(lacksTap))) return open
  }
  // A global service prefers the nodes that can share the network.
  return waiting
    .flatMap(({ nodeId = '' }) => view.get('node', nodeId) ?? [])
    .filter((node) => isAvailable(node) && !lacksTap(node))
}

/** Reports whether the task would keep one of its networks from all other nodes if it ran on this one. */
export function confinesNetwork(view: View, node: Node, { spec }: NetworkUser): boolean {
  return (
    lacksTap(node) &&
    spec.networks.some(({ target }) => {
      const network = view.get('network', target)
      return network !== undefined && !isLocalNetwork(network.spec)
    })
  )
}

/**
 * Reports whether a task that is already on the node has to leave. Most collisions stop no task,
 * because the node has the network already and may work well enough. If a network is split, for
 * example because a node has lost its TAP device, the tasks of that node leave.
 */
export function hasLostNetwork(view: View, node: Node, task: NetworkUser): boolean {
  const faultOf = (network: Network): string | undefined =>
    routeFault(view, node, network) ??
    (lacksTap(node) && canSplit(view, network)
      ? splitFault(node, network, hostsOfNetwork(view, network))
      : undefined)
  return firstFault({ view, node, task }, faultOf) !== undefined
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
  if (own.missing.length > 0 && !lacksTap(node)) {
    return `node ${nodeName(node)} does not support overlay networks: ${own.missing.join('; ')}`
  }
  for (const { target } of networks) {
    const network = view.get('network', target)
    const fault = network && faultOf(network)
    if (fault !== undefined) return fault
  }
  return undefined
}
