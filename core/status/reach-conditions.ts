// Finds nodes that have a session, but cannot reach each other or some of the managers.

import { containsIp, hostOfNodeAddress, parseIp } from '../base/address.ts'
import { minuteMs } from '../base/time.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { isPrivateName } from '../object/domains/host-name.ts'
import { type Node, nodeName, troubleKeyOf } from '../object/node.ts'
import { routesOf } from '../object/node-routes.ts'
import { lacksTap } from '../object/node-scope.ts'
import { canSplit, hostsOfNetwork, tapCauseOf } from '../store/network-splits.ts'
import { commandOnNode } from '../store/node-commands.ts'
import { announcedDomainOf, outsideAddressesOf } from '../store/outside-addresses.ts'
import type { View } from '../store/view.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition } from './condition.ts'
import { formatNames } from './wording.ts'

export function findReachConditions(view: View): readonly FoundCondition[] {
  return [...unreachableNodes(view), ...splitNetworks(view), ...unknownManagers(view)]
}

/** The managers move tasks to end a split, but they cannot move standalone containers. */
function splitNetworks(view: View): readonly FoundCondition[] {
  return view
    .all('network')
    .filter((network) => canSplit(view, network))
    .flatMap((network) => {
      const hosts = hostsOfNetwork(view, network, { countsDrained: true }).toSorted(byName)
      const node = hosts.find(lacksTap)
      if (node === undefined || hosts.length === 1) return []
      const [name, others] = [nodeName(node), hosts.filter((each) => each !== node).map(nodeName)]
      const sinceMs = hosts.reduce((last, { updatedAtMs }) => Math.max(last, updatedAtMs), 0)
      const isDraining = hosts.some(({ spec }) => spec.availability === 'drain')
      return {
        id: `overlay:${node.id}:${network.id}`,
        kind: 'overlay',
        subject: name,
        nodeId: node.id,
        title: `${name} cannot be reached on the network ${network.spec.name}`,
        message: `The containers of the network ${network.spec.name} on ${name} cannot reach those on ${formatNames(others)} (${tapCauseOf(node)}).`,
        help: `Make /dev/net/tun available on ${name}, or disconnect its containers from the network.`,
        follows: [],
        sinceMs,
        ...(isDraining && { expectedUntilMs: sinceMs + minuteMs }),
        isUrgent: true,
      }
    })
}

/**
 * Both ends of a broken path report each other. The node with the most broken paths is blamed first,
 * so that one isolated node is one problem.
 */
function unreachableNodes(view: View): readonly FoundCondition[] {
  const missed = new Map<Node, Set<Node>>()
  const add = (node: Node, other: Node): void => {
    missed.set(node, (missed.get(node) ?? new Set<Node>()).add(other))
  }
  for (const node of view.all('node').filter(isExpected)) {
    for (const id of node.description?.unreachableNodes ?? []) {
      const other = view.get('node', id)
      if (other === undefined || other.id === node.id || !isExpected(other)) continue
      add(node, other)
      add(other, node)
    }
  }
  const found: FoundCondition[] = []
  const rank = (node: Node): number =>
    2 * (missed.get(node)?.size ?? 0) + (node.managerAddress === undefined ? 1 : 0)
  for (const node of [...missed.keys()].sort((a, b) => rank(b) - rank(a) || byName(a, b))) {
    const others = [...(missed.get(node) ?? [])].sort(byName)
    if (others.length > 0) found.push(unreachable(view, node, others))
    for (const other of others) missed.get(other)?.delete(node)
  }
  return found
}

function isExpected(node: Node): boolean {
  return node.status.state === 'ready' && !isRestarting(node)
}

function unreachable(view: View, node: Node, others: readonly Node[]): FoundCondition {
  const name = nodeName(node)
  const times = [node, ...others].flatMap(
    ({ troublesSinceMs }) => troublesSinceMs?.[troubleKeyOf.overlay()] ?? [],
  )
  return {
    id: `overlay:${node.id}`,
    kind: 'overlay',
    subject: name,
    nodeId: node.id,
    title: `${name} cannot be reached on overlay networks`,
    message: `${name} is Ready, but its containers cannot reach those on ${formatNames(others.map(nodeName))}, directly or through a manager.`,
    help: formatChoices([
      'Check that all of these nodes can connect to one manager, and that no firewall blocks its TCP port.',
      `If ${name} needs a manager's public address, run "${commandOnNode(view, node, 'agent reconnect ADDRESS')}".`,
      'Upgrade nodes before version 0.4.0. Such managers relay only for networks on which they run a task, and such workers cannot reach a manager behind NAT.',
    ]),
    follows: [],
    sinceMs: times.length > 0 ? Math.min(...times) : node.updatedAtMs,
    isUrgent: true,
  }
}

/**
 * A node that reaches one manager through NAT probably needs an outside address for the others too.
 * This is only a note, because a route to their private addresses may exist.
 */
function unknownManagers(view: View): readonly FoundCondition[] {
  // The domain for nodes leads to all managers.
  if (announcedDomainOf(view)) return []
  const known = outsideAddressesOf(view)
  const behindNat = known.flatMap(({ id, address }) => {
    const manager = view.get('node', id)
    const isOwn =
      manager?.description?.network?.addresses.includes(hostOfNodeAddress(address)) === true
    return manager === undefined || isOwn ? [] : [manager]
  })
  const isPrivate = ({ managerAddress, status }: Node): boolean =>
    managerAddress !== undefined &&
    status.state !== 'down' &&
    isPrivateName(hostOfNodeAddress(managerAddress))
  const [first] = behindNat
  if (first === undefined) return []
  const unknown = view
    .all('node')
    .filter(
      (node) => isPrivate(node) && isOnOwnNetwork(node) && !known.some(({ id }) => id === node.id),
    )
    .sort(byName)
  if (unknown.length === 0) return []
  const names = formatNames(unknown.map(nodeName))
  return [
    {
      id: 'managers:outside',
      kind: 'managers',
      subject: names,
      title: `${names} may be unreachable through NAT`,
      message: `Some nodes reach ${nodeName(first)} through NAT, but know only the private address of ${names}, so they cannot switch to another manager.`,
      help: `For one of those nodes, run "agent node exec NODE agent reconnect ADDRESS" with the public address of ${names}.`,
      follows: [],
      sinceMs: first.updatedAtMs,
      isUrgent: false,
      isNote: true,
    },
  ]
}

/** A manager that advertises its router's address is already reached through NAT. */
function isOnOwnNetwork(node: Node): boolean {
  const ip = parseIp(hostOfNodeAddress(node.managerAddress ?? ''))
  return ip !== undefined && routesOf(node).some(({ subnet }) => containsIp(subnet, ip))
}

function byName(a: Node, b: Node): number {
  return `${nodeName(a)} ${a.id}` < `${nodeName(b)} ${b.id}` ? -1 : 1
}
