// Warns about the promotion of a node that cannot work as a manager.

import { isRemoteUnicast, parseIp } from '../base/address.ts'
import { shellWord } from '../base/shell-word.ts'
import { isPrivateName } from '../object/domains/host-name.ts'
import { type Node, nodeName } from '../object/node.ts'

/** `seenHost` is the remote address of this manager's connection to the node, if there is one. */
export function promotionWarnings(node: Node, seenHost: string | undefined): readonly string[] {
  const name = nodeName(node)
  const undo = `"agent node demote ${shellWord(name)}"`
  if (node.status.state === 'down') {
    return [
      `${name} is down, so its promotion may not finish until it returns. To cancel the promotion, run ${undo}.`,
    ]
  }
  if (seenHost === undefined || !isBehindNat(node, seenHost)) return []
  return [
    `${name} is behind NAT (it connects from ${seenHost}), so nodes on other networks cannot reach it as a manager at ${node.status.address}. Forward its port and advertise its public address, or run ${undo}.`,
  ]
}

function isBehindNat({ status: { address }, description }: Node, seenHost: string): boolean {
  const [seen, own] = [parseIp(seenHost), description?.network?.addresses]
  if (seen === undefined || own === undefined || address === undefined) return false
  const isTranslated = isRemoteUnicast(seen) && ![address, ...own].includes(seenHost)
  return isTranslated && seen.version === parseIp(address)?.version && isPrivateName(address)
}
