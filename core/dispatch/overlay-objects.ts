// Converts cluster objects to the form in which nodes receive them for overlay networking. This
// covers networks, nodes, services and endpoints (tasks and attached containers).

import { contains } from '../allocate/addresses.ts'
import { endpointMac } from '../allocate/mac.ts'
import { lastAddressed } from '../allocate/slot-addresses.ts'
import { formatIp, isRemoteUnicast, parseIp, plainAddress } from '../base/address.ts'
import { defined } from '../base/defined.ts'
import type { NetworkId, ServiceId } from '../base/id.ts'
import { isRestarting } from '../object/agent-restart.ts'
import type { Attachment } from '../object/attachment.ts'
import { dependsOnLabel } from '../object/dependency.ts'
import { fixedAddressesOf } from '../object/fixed-address.ts'
import { chosenMacOf, isLanNetwork, lanAddressesOf, lanSettingsOf } from '../object/lan.ts'
import {
  linksOf,
  namespaceLabel,
  resolvesToAllTasks,
  resolvesToContainers,
} from '../object/name-scope.ts'
import { mtuOption, type Network } from '../object/network.ts'
import { isCutOff, type NetworkDescription, type Node, survivorsOf } from '../object/node.ts'
import { parseSubnets } from '../object/node-routes.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import { isEnded, isStarted, mayRun, shownSlot, type Task, taskName } from '../object/task.ts'
import { trafficProfileLabel } from '../object/traffic-profile.ts'
import type { View } from '../store/view.ts'
import { hostsOf } from './node-hosts.ts'
import type { OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService } from './overlay.ts'
import { hostnameOf } from './overlay-hostname.ts'

/** Converts a network to the form that is sent to nodes. */
export function overlayNetworkOf({ id, spec, ipam, vni = 0 }: Network): OverlayNetwork {
  const mtu = Number(spec.driver.options[mtuOption] ?? 0)
  return {
    id,
    name: spec.name,
    vni,
    subnets: ipam.map(({ subnet = '', gateway = '' }) => ({ subnet, gateway })),
    isInternal: spec.internal,
    isAttachable: spec.attachable,
    ...(isLocalNetwork(spec) ? { isLocal: true } : {}),
    ...(isLanNetwork(spec) && {
      lan: spec.configFrom ? { configFrom: spec.configFrom } : lanSettingsOf(spec),
    }),
    ...(mtu > 0 ? { mtu } : {}),
  }
}

/** Converts a node to the form that is sent to the nodes that share a network with it. */
export function overlayNodeOf(view: View, node: Node): OverlayNode {
  const network = node.description?.network
  const isMetered = view.cluster()?.spec.labels[trafficProfileLabel] === 'metered'
  return {
    id: node.id,
    addresses: dataPathHostsOf(node),
    ...(network?.dataPathAddress === undefined ? {} : { hasDataPathAddress: true }),
    ...portsOf(view, network),
    key: node.keys.worker,
    hasAes: network?.hasAes ?? false,
    isManager: node.spec.role === 'manager' && node.managerAddress !== undefined,
    isDown: node.status.state === 'down' && survivorsOf(node).length === 0,
    ...(isMetered ? { isMetered } : {}),
  }
}

/**
 * Returns the node's addresses for overlay traffic. If the node has a data path address
 * (--data-path-addr), traffic goes only to that address or is relayed by a manager.
 */
function dataPathHostsOf(node: Node): readonly string[] {
  const address = parseIp(node.description?.network?.dataPathAddress ?? '')
  return address !== undefined && isRemoteUnicast(address) ? [formatIp(address)] : hostsOf(node)
}

/**
 * Returns the node's data path ports. The UDP port is cluster-wide, and the TCP port is the one on
 * which the node listens.
 */
function portsOf(
  view: View,
  network: NetworkDescription | undefined,
): Pick<OverlayNode, 'port' | 'tcpPort'> {
  const port = view.cluster()?.dataPathPort ?? 0
  const tcpPort = network?.port ?? port
  return tcpPort === port ? { port } : { port, tcpPort }
}

interface Place {
  readonly networkId: NetworkId
  /** A local network works without the managers, so the state of the node does not affect it. */
  readonly isLocal: boolean
}

/** Returns the endpoint of the task or attachment with this ID on the network, if it has one. */
export function endpointOf(view: View, place: Place, id: string): OverlayEndpoint | undefined {
  const task = view.get('task', id)
  if (task !== undefined) return taskEndpoint(view, place, task)
  const attachment = view.get('attachment', id)
  if (attachment?.networkId !== place.networkId) return undefined
  return attachedEndpoint(view, place, attachment)
}

function taskEndpoint(
  view: View,
  { networkId, isLocal }: Place,
  task: Task,
): OverlayEndpoint | undefined {
  const { nodeId, status, desiredState } = task
  const place = task.networks.find((each) => each.networkId === networkId)
  const node = view.get('node', nodeId ?? '')
  if (place === undefined || node === undefined) return undefined
  const mayReturn = status.state === 'orphaned' && mayRun(task) && node.status.state === 'down'
  if (isEnded(status.state) && !mayReturn) return undefined
  const addresses = place.addresses.map(plainAddress)
  const reported = status.endpoints?.find((each) => each.networkId === networkId)
  const chosen = isLocal
    ? undefined
    : chosenMacOf(task.spec.networks.find(({ target }) => target === networkId))
  const isWanted = (desiredState !== 'shutdown' && desiredState !== 'remove') || 'linger' in task
  const location = {
    id: task.id,
    nodeId: node.id,
    addresses,
    mac: endpointMac({ addresses, subnets: place.addresses }, reported?.mac ?? chosen),
    slot: String(shownSlot(task) || nodeId),
  }
  if (mayReturn && !isLocal)
    return { ...location, orphanOf: task.serviceId, names: [], isServing: false }
  return {
    ...location,
    serviceId: task.serviceId,
    names: [taskName(task)],
    ...hostnameOf(task, node),
    ...defined({ lanAddresses: expectedLanAddresses(view, networkId, task) }),
    isServing:
      status.state === 'running' && isWanted && (isLocal || getsConnections(view, node, task)),
  }
}

/**
 * Reports whether new connections may go to a task on this node. A restarting agent forwards no
 * overlay traffic, so other replicas are preferred. If there are none, clients wait for the agent.
 */
function getsConnections(view: View, node: Node, { id, serviceId }: Task): boolean {
  if (!isRestarting(node)) return !isCutOff(node, id)
  const isAvailable = ({ nodeId, status, desiredState }: Task): boolean =>
    status.state === 'running' &&
    desiredState === 'running' &&
    view.get('node', nodeId ?? '')?.status.state === 'ready'
  return !view.tasksOfService(serviceId).some(isAvailable)
}

function attachedEndpoint(
  view: View,
  { isLocal }: Place,
  attachment: Attachment,
): OverlayEndpoint | undefined {
  const { id, nodeId, name, aliases, mac } = attachment
  const node = view.get('node', nodeId)
  if (node === undefined) return undefined
  const addresses = attachment.addresses.map(plainAddress)
  return {
    id,
    nodeId,
    addresses,
    mac: endpointMac({ addresses, subnets: attachment.addresses }, mac),
    names: [...new Set([name, ...aliases])].filter((each) => each !== ''),
    isServing: isLocal || node.status.state !== 'down',
  }
}

/**
 * Returns the service's names and VIPs on the network, or undefined if it is not attached to the
 * network.
 */
export function serviceOn(
  view: View,
  networkId: NetworkId,
  id: ServiceId,
): OverlayService | undefined {
  const service = view.get('service', id) ?? removedService(view, id)
  if (service === undefined) return undefined
  const place = service.spec.task.networks.find(({ target }) => target === networkId)
  const vips = service.endpoint.virtualIps
    .filter((vip) => vip.networkId === networkId)
    .map(({ address }) => plainAddress(address))
  if (place === undefined && vips.length === 0) return undefined
  const { name, labels } = service.spec
  const links = linksOf(labels)
  const fixed = isLanNetwork(view.get('network', networkId)?.spec) ? fixedAddressesOf(labels) : []
  const lanAddresses = replicaLanAddresses(view, networkId, id)
  // The other nodes of a LAN do not get the replica's endpoint, which has its hostname.
  const { hostname = '' } = service.spec.task.container
  return {
    id,
    name,
    aliases: [
      ...(place?.aliases ?? []),
      ...(lanAddresses && /^[\w-]+$/.test(hostname) ? [hostname] : []),
    ],
    ...defined({ stack: labels[namespaceLabel] }),
    vips,
    ...defined({ lanAddresses }),
    ...(fixed.length === 0 ? {} : { fixedAddresses: fixed }),
    ...(resolvesToAllTasks(labels) ? { isNamingAll: true } : {}),
    ...(resolvesToContainers(labels) ? { isNamingTasks: true } : {}),
    ...(links.length === 0 ? {} : { links }),
  }
}

/**
 * Rebuilds a removed service from a task that takes part in an ordered stop. A lingering task must
 * keep its names, and a dependent needs its links and its stack to resolve those names.
 */
function removedService(
  view: View,
  id: ServiceId,
):
  | {
      readonly spec: Pick<Service['spec'], 'name' | 'labels' | 'task'>
      readonly endpoint: Pick<Service['endpoint'], 'virtualIps'>
    }
  | undefined {
  const started = view.tasksOfService(id).filter(isStarted)
  const task =
    started.find(({ linger }) => linger !== undefined) ??
    started.find(({ serviceLabels }) => serviceLabels[dependsOnLabel])
  if (task === undefined) return undefined
  return {
    spec: { name: task.serviceName, labels: task.serviceLabels, task: task.spec },
    endpoint: { virtualIps: task.linger?.virtualIps ?? [] },
  }
}

/** A fixed address is known before the task starts, so a client can resolve the name that early. */
function expectedLanAddresses(
  view: View,
  id: NetworkId,
  task: Task,
): readonly string[] | undefined {
  const spec = view.get('network', id)?.spec
  if (spec === undefined || !isLanNetwork(spec)) return undefined
  const subnets = parseSubnets(spec.ipam.configs)
  const fixed = fixedAddressesOf(task.serviceLabels).filter((each) =>
    subnets.some((subnet) => contains(subnet, each)),
  )
  return lanAddressesOf(task, id) ?? (fixed.length > 0 ? fixed : undefined)
}

function replicaLanAddresses(
  view: View,
  id: NetworkId,
  serviceId: ServiceId,
): readonly string[] | undefined {
  if (!isLanNetwork(view.get('network', id)?.spec)) return undefined
  if (view.get('service', serviceId)?.spec.mode.type !== 'replicated') return undefined
  const task = lastAddressed(
    view.tasksOfService(serviceId).filter(({ status }) => !isEnded(status.state)),
  )
  return task && expectedLanAddresses(view, id, task)
}
