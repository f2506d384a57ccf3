// Warns about nodes that cannot work as managers, when a role changes and afterwards.

import { containsIp, isRemoteUnicast, parseIp } from '../base/address.ts'
import type { NodeId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { isPrivateName } from '../object/domains/host-name.ts'
import { type Node, nodeName } from '../object/node.ts'
import { routesOf, sitePrefix } from '../object/node-routes.ts'
import { outsideHostsOf } from '../store/outside-addresses.ts'
import type { View } from '../store/view.ts'
import type { StatusContext } from './condition.ts'
import { formatNames } from './wording.ts'

/** `seenHost` is the remote address of this manager's connection to the node, if there is one. */
export function promotionWarnings(
  view: View,
  node: Node,
  seenHost: string | undefined,
): readonly string[] {
  const name = nodeName(node)
  const undo = `"agent node demote ${shellWord(name)}"`
  if (node.status.state === 'down') {
    return [
      `${name} is down, so its promotion may not finish until it returns. To cancel the promotion, run ${undo}.`,
    ]
  }
  if (seenHost === undefined) return natAdvice(view, node)
  if (!isBehindNat(node, seenHost)) return []
  return [
    `${name} is behind NAT (it connects from ${seenHost}), so nodes on other networks cannot reach it as a manager at ${node.status.address}. Forward its port and advertise its public address, or run ${undo}.`,
  ]
}

/** Warns if the demotion leaves only managers that the other nodes cannot dial. */
export function demotionWarnings(
  view: View,
  demoted: Node,
  peerHost: (id: NodeId) => string | undefined,
): readonly string[] {
  const left = view
    .all('node')
    .filter(({ id, spec }) => spec.role === 'manager' && id !== demoted.id)
  if (left.length === 0 || !left.every((node) => isHidden(view, node, peerHost(node.id)))) return []
  const names = left.map(nodeName)
  return [
    `Every remaining manager (${formatNames(names)}) is behind NAT, so nodes on other networks may lose contact with the cluster. To undo the demotion, run "agent node promote ${shellWord(nodeName(demoted))}" on ${names[0]}.`,
  ]
}

/** Managers behind different NATs work while a reachable manager leads, but cannot replace it together. */
export function hiddenManagerNotes(view: View, { managerHosts }: StatusContext): readonly string[] {
  const hidden = [...(managerHosts ?? [])].flatMap(([id, host]) => {
    const node = view.get('node', id)
    return node !== undefined && isHidden(view, node, host) ? { name: nodeName(node), host } : []
  })
  if (new Set(hidden.map(({ host }) => host)).size < 2) return []
  return [
    `Managers ${formatNames(hidden.map(({ name }) => name).sort())} are behind different NATs. If they cannot reach each other, the failure of another manager can end the quorum. Forward their ports and advertise their public addresses, or demote them.`,
  ]
}

/** Reports whether a node is behind NAT, and no node has reached it through a forwarded port. */
function isHidden(view: View, node: Node, seenHost: string | undefined): boolean {
  return seenHost !== undefined && isBehindNat(node, seenHost) && !outsideHostsOf(view).has(node.id)
}

/**
 * Suspects NAT if the node advertises a private address, and a manager is on another network. Only a
 * manager that is connected to the node can be certain.
 */
export function mayBeBehindNat(view: View, node: Node): boolean {
  const { address = '' } = node.status
  const ip = parseIp(address)
  if (ip === undefined || !isRemoteUnicast(ip) || !isPrivateName(address)) return false
  const site = { ip, prefix: sitePrefix[ip.version] }
  const isFar = (manager: Node): boolean => {
    const own = parseIp(manager.status.address ?? '')
    const isRouted = routesOf(manager).some(({ subnet }) => containsIp(subnet, ip))
    return own !== undefined && !containsIp(site, own) && !isRouted
  }
  return view.all('node').some((each) => each.memberId !== undefined && isFar(each))
}

export function natAdvice(view: View, node: Node): readonly string[] {
  if (!mayBeBehindNat(view, node)) return []
  const name = nodeName(node)
  return [
    `If ${name} is behind NAT, other managers cannot reach it at ${node.status.address}. Forward its port and advertise its public address, or run "agent node demote ${shellWord(name)}".`,
  ]
}

function isBehindNat({ status: { address }, description }: Node, seenHost: string): boolean {
  const [seen, own] = [parseIp(seenHost), description?.network?.addresses]
  if (seen === undefined || own === undefined || address === undefined) return false
  const isTranslated = isRemoteUnicast(seen) && ![address, ...own].includes(seenHost)
  return isTranslated && seen.version === parseIp(address)?.version && isPrivateName(address)
}
