// Decides where and when a task may get an address on a LAN (core/object/lan.ts).

import { lanNetworksOf } from '../allocate/lan-services.ts'
import { memoized } from '../base/maps.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import {
  hasChosenMac,
  isLanNetwork,
  isOnLan,
  lanSettingsOf,
  parentOption,
  parentSubnetOf,
} from '../object/lan.ts'
import { isLeased, onDisconnectLabel } from '../object/lease.ts'
import type { Network, NetworkSpec } from '../object/network.ts'
import type { Node } from '../object/node.ts'
import { hasLeft, nodeName } from '../object/node.ts'
import type { Task } from '../object/task.ts'
import { isEnded, taskName } from '../object/task.ts'
import { formatTaskWait } from '../object/task-wait.ts'
import type { View } from '../store/view.ts'

/** Returns the reason why the node is not on the network's LAN. Only a node can check --config-from. */
export function lanFault(
  view: View,
  node: Node,
  { spec }: Pick<Network, 'spec'>,
): string | undefined {
  if (!isLanNetwork(spec) || spec.configFrom !== undefined) return undefined
  const lan = lanSettingsOf(spec)
  const { interfaces = [] } = node.description?.network ?? {}
  if (!interfaces.includes(lan.parent)) {
    return `network ${spec.name} needs the wired interface ${lan.parent}, but node ${nodeName(node)} has ${interfaces.join(', ') || 'none'}: correct the option ${parentOption}, or create the interface`
  }
  // A parent needs no address. A second subnet may also share its wire, so only a better node excludes it.
  const own = parentSubnetOf(node, lan)
  if (own === undefined || isOnLan(node, lan) || !hasNodeOnLan(view.all('node'))(spec))
    return undefined
  return `network ${spec.name} is ${lan.pools[0]?.subnet}, but ${lan.parent} of node ${nodeName(node)} is in ${own}: use a node on that LAN`
}

const hasNodeOnLan = memoized((nodes: readonly Node[]) =>
  memoized((spec: NetworkSpec) => nodes.some((node) => isOnLan(node, lanSettingsOf(spec)))),
)

/**
 * Says why a replica must wait for another task. A lost node keeps serving its part of the LAN, and
 * no probe can cross a partition. A task with a lease has stopped before it is orphaned. Each node of a
 * global service has its own LAN, and each node has its own range with --config-from.
 */
export function lanWait(view: View, task: Task): string | undefined {
  const networks = task.slot === 0 ? [] : lanNetworksOf(view, task.spec)
  if (networks.length === 0) return undefined
  const fixed = fixedAddressesOf(task.serviceLabels)
  const isPassedOn = hasChosenMac(task.spec) || networks.some(({ spec }) => !spec.configFrom)
  // Two services that swap addresses stop their old tasks only when the new ones are prepared.
  const isOnlyPrepared = task.status.state === 'pending' && task.desiredState === 'ready'
  const isHolder = (other: Task): boolean => {
    const { state } = other.status
    if (state === 'orphaned' ? isLeased(other) : isEnded(state) || other.networks.length === 0)
      return false
    const isSame = fixedAddressesOf(other.serviceLabels).some((address) => fixed.includes(address))
    const nodeState = view.get('node', other.nodeId ?? '')?.status.state
    // A node never reports a task that it missed while it was away, so that task stays orphaned.
    if (state === 'orphaned' && nodeState === 'ready') return false
    const isDown = nodeState === 'down'
    if (other.serviceId !== task.serviceId)
      return isSame && (isDown || (!isOnlyPrepared && other.desiredState !== 'ready'))
    if (!isDown || other.id === task.id) return false
    return isSame || (isPassedOn && mayBeOnLan(view, other))
  }
  for (const node of view.all('node')) {
    const holder = !hasLeft(node) && view.tasksOfNode(node.id).find(isHolder)
    if (!holder) continue
    const remedy = `, which is down: start that node, or remove it with "agent node rm ${node.id}"; to fail over automatically in future, start its tasks with the label ${onDisconnectLabel}=stop`
    const reason = `may still have the LAN address on ${nodeName(node)}${node.status.state === 'down' ? remedy : ''}`
    return formatTaskWait({ type: 'stop', task: taskName(holder), reason })
  }
  return undefined
}

/** A network that has been removed since may have been a macvlan network. */
function mayBeOnLan(view: View, { networks }: Task): boolean {
  return networks
    .map(({ networkId }) => view.get('network', networkId))
    .some((network) => network === undefined || isLanNetwork(network.spec))
}
