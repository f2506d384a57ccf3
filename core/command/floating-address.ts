// Implements the commands that add and remove floating addresses.

import { formatIp, type Ip, parseIp } from '../base/address.ts'
import { present } from '../base/assert.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import { supports } from '../object/agent-capability.ts'
import type { Cluster } from '../object/cluster.ts'
import {
  type FloatingAddress,
  type FloatingCommand,
  floatingAddressesMax,
} from '../object/floating-address.ts'
import { hasLeft, type Node, nodeName } from '../object/node.ts'
import { parseConstraints, whyUnsatisfiable } from '../spec/constraint.ts'
import { hasRouteTo, isInAny, parseFloatingIp, satisfies } from '../spec/floating-address.ts'
import type { Draft } from '../store/draft.ts'
import { requireCapability } from '../store/level.ts'
import type { View } from '../store/view.ts'
import type { CommandAnswer } from './command.ts'

/** Every node's constraints are evaluated again whenever the node changes. */
const constraintCharactersMax = 4_096
const namesShownMax = 8

/** Adds an address. Throws the errors of `checkNewAddress` and `requireCapability`. */
export function addFloatingAddress(
  draft: Draft,
  command: Extract<FloatingCommand, { type: 'address.add' }>,
): CommandAnswer {
  const repeated = answerIfAdded(draft, command)
  if (repeated !== undefined) return repeated
  const { address, warnings } = checkNewAddress(draft, command)
  requireCapability(draft, 'floating-addresses')
  const cluster = present(draft.cluster(), 'the cluster')
  const added = { address, constraints: command.constraints }
  const floatingAddresses = [...(cluster.floatingAddresses ?? []), added]
  draft.put<Cluster>({ ...cluster, floatingAddresses })
  return { id: address, warnings }
}

/** Returns the answer to a repeated command, if the address exists with the same constraints. */
export function answerIfAdded(view: View, wanted: FloatingAddress): CommandAnswer | undefined {
  const id = formatIp(parseFloatingIp(wanted.address))
  const existing = view.cluster()?.floatingAddresses?.find(({ address }) => address === id)
  if (!equal(existing?.constraints.toSorted(), wanted.constraints.toSorted())) return undefined
  return { id, warnings: [`${id} was already a floating address.`] }
}

/** Removes an address. Throws `not-found`. */
export function removeFloatingAddress(
  draft: Draft,
  command: Extract<FloatingCommand, { type: 'address.remove' }>,
): CommandAnswer {
  const ip = parseIp(command.address)
  const address = ip === undefined ? command.address : formatIp(ip)
  const { floatingAddresses: all = [], ...cluster } = present(draft.cluster(), 'the cluster')
  const kept = all.filter((each) => each.address !== address)
  if (kept.length === all.length) {
    const text = `${address} is not a floating address of this cluster: see "agent address ls"`
    throw new CodedError('not-found', text)
  }
  draft.put<Cluster>(kept.length === 0 ? cluster : { ...cluster, floatingAddresses: kept })
  return { id: address, warnings: [] }
}

/**
 * Checks everything about a new address that the cluster state can tell. Returns the canonical
 * address and the nodes that might hold it. Throws `invalid-argument`, `already-exists`, `conflict`,
 * `resource-exhausted` or `failed-precondition`.
 */
export function checkNewAddress(
  view: Pick<View, 'all' | 'cluster'>,
  wanted: FloatingAddress,
): {
  readonly address: string
  readonly nodes: readonly Node[]
  readonly warnings: readonly string[]
} {
  const ip = parseFloatingIp(wanted.address)
  const address = formatIp(ip)
  checkConstraints(wanted.constraints)
  const existing = view.cluster()?.floatingAddresses ?? []
  if (existing.some((each) => each.address === address)) {
    const text = `${address} is already a floating address: to change its constraints, remove it and add it again`
    throw new CodedError('already-exists', text)
  }
  if (existing.length >= floatingAddressesMax) {
    const text = `the cluster already has ${floatingAddressesMax} floating addresses, which is the limit: remove one with "agent address rm ADDRESS"`
    throw new CodedError('resource-exhausted', text)
  }
  const all = view.all('node').filter((node) => !hasLeft(node))
  checkUnused(view, { ip, nodes: all.filter((node) => satisfies(node, wanted)) })
  const near = all.filter((node) => hasRouteTo(node, ip))
  if (near.length === 0) throw outsideSubnets(address)
  const allowed = near.filter((node) => satisfies(node, wanted))
  if (allowed.length === 0) {
    const text = `no node in the subnet of ${address} satisfies ${wanted.constraints.join(' and ')}: change the constraints, or label one of these nodes: ${namesOf(near)}`
    throw new CodedError('failed-precondition', text)
  }
  const old = allowed.filter((node) => !supports(node, 'floating-holder'))
  const tooOld = `these nodes cannot hold ${address} until their agents are upgraded: ${namesOf(old)}`
  if (old.length === allowed.length) throw new CodedError('failed-precondition', tooOld)
  return {
    address,
    nodes: allowed.filter((node) => supports(node, 'floating-holder')),
    warnings: old.length === 0 ? [] : [`T${tooOld.slice(1)}.`],
  }
}

export function outsideSubnets(address: string): CodedError {
  const text = `${address} is outside the subnet of every node that could hold it: choose an unused address in a subnet to which the nodes are directly connected`
  return new CodedError('invalid-argument', text)
}

export function usedByNode(address: string, node: Node): CodedError {
  const text = `${address} is in use by the node ${nodeName(node)}: choose an unused address`
  return new CodedError('conflict', text)
}

function checkConstraints(constraints: readonly string[]): void {
  const length = constraints.join('').length
  if (length > constraintCharactersMax) {
    const text = `the constraints have ${length} characters, but the limit is ${constraintCharactersMax}: use a node label instead`
    throw new CodedError('invalid-argument', text)
  }
  for (const text of constraints) {
    const fault = faultOf(text)
    if (fault === undefined) continue
    throw new CodedError('invalid-argument', `invalid constraint ${JSON.stringify(text)}: ${fault}`)
  }
}

function faultOf(constraint: string): string | undefined {
  try {
    return parseConstraints([constraint]).map(whyUnsatisfiable)[0]
  } catch (error) {
    if (error instanceof CodedError) return error.message
    throw error
  }
}

/** `nodes` omits the excluded nodes, because another site may use the same private subnet. */
function checkUnused(
  view: Pick<View, 'all'>,
  { ip, nodes }: { readonly ip: Ip; readonly nodes: readonly Node[] },
): void {
  const address = formatIp(ip)
  const owner = nodes.find(({ description }) => description?.network?.addresses.includes(address))
  if (owner !== undefined) throw usedByNode(address, owner)
  for (const { spec, ipam } of view.all('network')) {
    const subnet = ipam.flatMap((each) => each.subnet ?? []).find((each) => isInAny(ip, [each]))
    if (subnet === undefined) continue
    const text = `${address} belongs to the container network ${spec.name} (${subnet}): choose an unused address in the subnet of the nodes`
    throw new CodedError('conflict', text)
  }
}

function namesOf(nodes: readonly Node[]): string {
  const names = nodes.map(nodeName).sort()
  const more = names.length > namesShownMax ? ` and ${names.length - namesShownMax} more` : ''
  return names.slice(0, namesShownMax).join(', ') + more
}
