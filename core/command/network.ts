// Implements the commands for cluster networks and attachments. A network gets its subnets,
// gateways and virtual network identifier when it is created. The network never changes afterwards,
// and cannot be removed while it is in use. An attachment is an address that a node requests for a
// standalone container.

import { boundsOf, createAddressBook } from '../allocate/addresses.ts'
import { mayUseMac } from '../allocate/mac.ts'
import { allocateNetwork } from '../allocate/networks.ts'
import { formatCidr } from '../base/address.ts'
import { isOlderDocker } from '../base/docker-version.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { type AttachmentId, makeId, type NetworkId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { trackVolumes } from '../control/volume/volumes.ts'
import type { Attachment } from '../object/attachment.ts'
import { findLanMisfit, formatLanMisfit, isLanNetwork } from '../object/lan.ts'
import type { Network } from '../object/network.ts'
import type { Node } from '../object/node.ts'
import { nodeName } from '../object/node.ts'
import { conflictingRoute, isUnroutable, subnetsOf } from '../object/node-routes.ts'
import { isLocalNetwork, oldAgentFault } from '../object/node-scope.ts'
import {
  isAnyAddress,
  isGlobal,
  isHostMode,
  type PortConfig,
  type ServiceSpec,
  specsInUse,
} from '../object/service.ts'
import { isEnded, isWanted } from '../object/task.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { objectLabelWarnings } from '../spec/ignored-labels.ts'
import { mayAttach } from '../spec/trusted-nodes.ts'
import { validateNetwork } from '../spec/validate.ts'
import { cutOffFault, findCollisions, formatCovered } from '../store/collisions.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import { canSplit, hostsOfNetwork, splitFault } from '../store/network-splits.ts'
import type { View } from '../store/view.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'

/** The maximum number of nodes that a warning lists. */
const namedMax = 3
/** The gateway, a service's virtual IP and its task each need an address. */
const addressesMin = 3n

/**
 * Creates a network. Throws validation and allocation errors, and `conflict` if the name is taken.
 */
export function createNetwork(
  draft: Draft,
  command: Extract<Command, { type: 'network.create' }>,
  context: CommandContext,
): CommandAnswer {
  const { spec } = command
  validateNetwork(spec)
  if (draft.named('network', spec.name) !== undefined) {
    throw new CodedError('conflict', `network with name ${spec.name} already exists`)
  }
  if (isLocalNetwork(spec)) {
    // Existing volumes are adopted only while the state level is low, and this network raises it.
    trackVolumes(draft)
    requireCapability(draft, 'node-scope')
  }
  const network = draft.put<Network>({
    kind: 'network',
    id: makeId<NetworkId>(context.random),
    spec,
    ...allocateNetwork(draft, spec),
  })
  const unusable = subnetsOf(network)
    .filter(isUnroutable)
    .map(
      (subnet) =>
        `The subnet ${formatCidr(subnet)} contains loopback, link-local or multicast addresses, so network ${spec.name} may not work. Choose a private subnet.`,
    )
  const misfit = findLanMisfit(draft.all('node'), spec)
  const warnings = [
    ...(misfit ? [formatLanMisfit(spec, misfit)] : []),
    ...objectLabelWarnings('network', spec),
    ...unusable,
    ...sizeWarnings(network),
    ...collisionWarnings(draft, network),
  ]
  return { id: network.id, warnings }
}

/** An IP range is not checked, because tasks with fixed addresses can use the rest of the subnet. */
function sizeWarnings(network: Network): readonly string[] {
  return subnetsOf(network).flatMap((subnet) => {
    const { first, final } = boundsOf(subnet, {})
    if (final - first + 1n >= addressesMin) return []
    return `The subnet ${formatCidr(subnet)} of network ${network.spec.name} is too small for its gateway, a virtual IP and one task, so tasks may never start. Choose a larger subnet, such as a /${subnet.ip.version === 4 ? 24 : 64}.`
  })
}

/** Warns about the nodes whose routes overlap the network, and about its other collisions. */
function collisionWarnings(draft: Draft, network: Network): readonly string[] {
  const routes: string[] = []
  const others: string[] = []
  for (const collision of findCollisions(draft, [network])) {
    const route = conflictingRoute(collision.node, network)
    if (route === undefined) others.push(formatCovered(collision))
    else routes.push(`${nodeName(collision.node)} (${route.text})`)
  }
  const { name } = network.spec
  const ofRoutes = `Network ${name} overlaps the routes of these nodes, which cannot run tasks on it: ${listSome(routes)}.`
  const ofOthers = `Network ${name} collides with ${listSome(others)}. A node cannot both run this network and reach other machines in its subnet, so choose another subnet.`
  return [...(routes.length > 0 ? [ofRoutes] : []), ...(others.length > 0 ? [ofOthers] : [])]
}

function listSome(texts: readonly string[]): string {
  const more = texts.length > namedMax ? ` and ${texts.length - namedMax} more` : ''
  return `${texts.slice(0, namedMax).join(', ')}${more}`
}

/** Warns about a service whose tasks may land on nodes where they cannot reach their peers. */
export function localNetworkWarnings(view: View, spec: ServiceSpec): readonly string[] {
  if (isGlobal(spec.mode)) return []
  return spec.task.networks
    .flatMap(({ target }) => view.get('network', target)?.spec ?? [])
    .filter((each) => isLocalNetwork(each) && !isLanNetwork(each))
    .map(
      ({ name }) =>
        `Network ${name} is node-local, so each task of ${spec.name} finds only the containers on its own node. Make the service global, or use an overlay network.`,
    )
}

/**
 * Before version 28, Docker's proxy answers a local container from the address of its bridge, and the
 * container discards the answer (moby/moby#11998). Containers often use their node as a DNS server.
 */
export function hostDnsWarnings(view: View, spec: ServiceSpec): readonly string[] {
  const isOpenDns = (port: PortConfig): boolean =>
    isHostMode(port) &&
    port.protocol === 'udp' &&
    port.publishedPort === 53 &&
    isAnyAddress(port.hostAddress)
  const isAffected = ({ description }: Node): boolean =>
    description?.runtime === 'docker' && isOlderDocker(description.engine.version, '28')
  if (!portsOf(spec).some(isOpenDns) || !view.all('node').some(isAffected)) return []
  return [
    `On nodes with Docker before version 28, containers get no answer from port 53/udp of ${spec.name} at their own node's address. Publish the port in ingress mode or with that address, or upgrade Docker.`,
  ]
}

/** Removes a network. Throws `failed-precondition` if a service, task or container still uses it. */
export function removeNetwork(
  draft: Draft,
  command: Extract<Command, { type: 'network.remove' }>,
): CommandAnswer {
  const network = networkOf(draft, command.id)
  const { id } = network
  const service = draft
    .all('service')
    .filter((each) =>
      specsInUse(each).some((spec) => spec.task.networks.some(({ target }) => target === id)),
    )
    .sort((a, b) => (a.id < b.id ? -1 : 1))[0]
  if (service !== undefined) throw inUse(id, `service ${service.id}`)
  const task = draft
    .tasksOfNetwork(id)
    .find((task) => isWanted(task) && !isEnded(task.status.state))
  if (task !== undefined) throw inUse(id, `task ${task.id}`)
  const attachment = draft.all('attachment').find(({ networkId }) => networkId === id)
  if (attachment !== undefined) {
    // Swarm has no equivalent message to stay compatible with, so this message can use names
    // instead of IDs.
    const { name, nodeId } = attachment
    const node = nodeName(draft.get('node', nodeId) ?? { id: nodeId })
    // Skep cannot remove a user's container, so the subnet stays occupied on that node.
    const isDown = draft.get('node', nodeId)?.status.state === 'down'
    const remedy = `, which is down: disconnect the container when the node returns, or run "agent node rm ${nodeId}" if it never will`
    throw inUse(network.spec.name, `container ${name} on node ${node}${isDown ? remedy : ''}`)
  }
  draft.remove('network', id)
  return { id, warnings: [] }
}

function inUse(network: string, user: string): CodedError {
  return new CodedError('failed-precondition', `network ${network} is in use by ${user}`)
}

/**
 * Allocates an address for a standalone container. Repeating the request returns the same
 * attachment. Throws `not-found`, `permission-denied` (the network is not attachable),
 * `failed-precondition` (the node cannot run the network), `resource-exhausted` or `conflict`.
 */
export function createAttachment(
  draft: Draft,
  command: Extract<Command, { type: 'attachment.create' }>,
  context: CommandContext,
): CommandAnswer {
  const { nodeId, containerId, name, aliases, wanted = [] } = command
  const network = networkOf(draft, command.networkId)
  if (isLanNetwork(network.spec)) {
    const text = `only services can use the macvlan network ${network.spec.name}: run the container with "agent service create"`
    throw new CodedError('failed-precondition', text)
  }
  if (!network.spec.attachable) {
    throw new CodedError(
      'permission-denied',
      `network ${network.spec.name} not manually attachable`,
    )
  }
  const node = draft.get('node', nodeId)
  if (node === undefined) throw new CodedError('not-found', `node ${nodeId} not found`)
  if (!mayAttach(draft.all('service'), node, network.id)) {
    const text = `${nodeName(node)} is not a trusted node, so it can use only the networks of its own services: run the container on a trusted node, or as a service`
    throw new CodedError('permission-denied', text)
  }
  const had = draft
    .all('attachment')
    .find(
      (each) =>
        each.nodeId === nodeId && each.containerId === containerId && each.networkId === network.id,
    )
  if (had !== undefined) return { id: had.id, warnings: [] }
  const tooOld = oldAgentFault(node, network)
  if (tooOld !== undefined) throw new CodedError('failed-precondition', tooOld)
  const split =
    canSplit(draft, network) && splitFault(node, network, hostsOfNetwork(draft, network))
  if (split) throw new CodedError('failed-precondition', split)
  const fault = cutOffFault(draft, node, network)
  if (fault !== undefined) {
    throw new CodedError('failed-precondition', `${fault}: use a network with another subnet`)
  }
  const count = draft.all('attachment').filter((each) => each.nodeId === nodeId).length
  if (count >= limits.attachmentsPerNodeMax) {
    const text = `node ${nodeName(node)} has reached the limit of ${count} containers on cluster networks: disconnect some of its containers`
    throw new CodedError('resource-exhausted', text)
  }
  const addresses = createAddressBook(draft).take(network.id, { nodeId, wanted })
  if (typeof addresses === 'string') {
    throw new CodedError(wanted.length > 0 ? 'conflict' : 'resource-exhausted', addresses)
  }
  const { id } = draft.put<Attachment>({
    kind: 'attachment',
    id: makeId<AttachmentId>(context.random),
    networkId: network.id,
    nodeId,
    containerId,
    name,
    aliases,
    addresses,
  })
  return { id, warnings: [] }
}

/**
 * Updates an attachment with the container's ID, name and actual MAC. A MAC that belongs to another
 * endpoint is ignored.
 */
export function updateAttachment(
  draft: Draft,
  command: Extract<Command, { type: 'attachment.update' }>,
): CommandAnswer {
  const attachment = draft.get('attachment', command.id)
  if (attachment === undefined || attachment.nodeId !== command.nodeId) {
    throw new CodedError('not-found', `attachment ${command.id} not found`)
  }
  const { containerId = attachment.containerId, name = attachment.name, mac } = command
  const isOwn = mac !== undefined && mayUseMac(draft, attachment, mac)
  const updated = { ...attachment, containerId, name, ...(isOwn ? { mac } : {}) }
  // Write the attachment only if it has changed, because a node keeps repeating this command as
  // long as the MAC address that it reports is not accepted.
  if (!equal(updated, attachment)) draft.put<Attachment>(updated)
  return { id: attachment.id, warnings: [] }
}

/**
 * Releases the attachment's addresses. Removing an attachment that no longer exists is not an
 * error.
 */
export function removeAttachment(
  draft: Draft,
  command: Extract<Command, { type: 'attachment.remove' }>,
): CommandAnswer {
  const attachment = draft.get('attachment', command.id)
  if (attachment !== undefined && attachment.nodeId === command.nodeId) {
    draft.remove('attachment', command.id)
  }
  return { id: command.id, warnings: [] }
}

function networkOf(draft: Draft, id: NetworkId): Network {
  const network = draft.get('network', id)
  if (network === undefined) throw new CodedError('not-found', `network ${id} not found`)
  return network
}
