// Warns about a node that cannot work as a manager, when it is promoted and afterwards.

import { containsIp, isRemoteUnicast, parseIp } from '../base/address.ts'
import { shellWord } from '../base/shell-word.ts'
import { isPrivateName } from '../object/domains/host-name.ts'
import { type Node, nodeName } from '../object/node.ts'
import { routesOf, sitePrefix } from '../object/node-routes.ts'
import type { View } from '../store/view.ts'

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

/**
 * Suspects NAT if the node advertises a private address, and a manager is on another network. Only a
 * manager that is connected to the node can be certain.
 */
export function natAdvice(view: View, node: Node): readonly string[] {
  const { address = '' } = node.status
  const ip = parseIp(address)
  if (ip === undefined || !isRemoteUnicast(ip) || !isPrivateName(address)) return []
  const site = { ip, prefix: sitePrefix[ip.version] }
  const isFar = (manager: Node): boolean => {
    const own = parseIp(manager.status.address ?? '')
    const isRouted = routesOf(manager).some(({ subnet }) => containsIp(subnet, ip))
    return own !== undefined && !containsIp(site, own) && !isRouted
  }
  if (!view.all('node').some((each) => each.memberId !== undefined && isFar(each))) return []
  const name = nodeName(node)
  return [
    `If ${name} is behind NAT, other managers cannot reach it at ${address}. Forward its port and advertise its public address, or run "agent node demote ${shellWord(name)}".`,
  ]
}

function isBehindNat({ status: { address }, description }: Node, seenHost: string): boolean {
  const [seen, own] = [parseIp(seenHost), description?.network?.addresses]
  if (seen === undefined || own === undefined || address === undefined) return false
  const isTranslated = isRemoteUnicast(seen) && ![address, ...own].includes(seenHost)
  return isTranslated && seen.version === parseIp(address)?.version && isPrivateName(address)
}
