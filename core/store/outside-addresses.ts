// An outside address leads to a manager that does not advertise it, such as the public address of a
// cloud machine behind NAT. Only the nodes that dial such an address know it. They report it, and the
// managers pass it on to all nodes and put it into tokens. A false report does no harm, because the
// handshake identifies the manager.

import { isRemoteUnicast, parseIp, parseNodeAddress } from '../base/address.ts'
import { equal } from '../base/equal.ts'
import { nodeDomainLabel, nodeDomainOf } from '../object/domains/node-domain.ts'
import { type Node, type OutsideAddress, outsideAddressesMax } from '../object/node.ts'
import type { Applied } from './change.ts'
import type { View } from './view.ts'

/** This allows for IPv4, IPv6 and a host name. Every further address delays a failing dial. */
const perManagerMax = 3
/** Longer addresses could make a join token exceed its length limit. */
const addressCharactersMax = 100

/** Returns the outside addresses of the current managers. Those that most nodes use come first. */
export function outsideAddressesOf(view: View): readonly OutsideAddress[] {
  const reports = view
    .all('node')
    .flatMap((node) => node.description?.outsideAddresses ?? [])
    .filter(({ id, address }) => {
      const advertised = view.get('node', id)?.managerAddress
      return advertised !== undefined && advertised !== address && isShareable(address)
    })
  const ranked = [...Map.groupBy(reports, ({ id, address }) => `${id} ${address}`)]
    .sort(([a, some], [b, others]) => others.length - some.length || (a < b ? -1 : 1))
    .flatMap(([, same]) => same.slice(0, 1))
  return [...Map.groupBy(ranked, ({ id }) => id).values()]
    .flatMap((all) => all.slice(0, perManagerMax))
    .slice(0, outsideAddressesMax)
}

/** Returns the outside addresses of each manager without their ports. */
export function outsideHostsOf(view: View): ReadonlyMap<string, readonly string[]> {
  return new Map(
    [...Map.groupBy(outsideAddressesOf(view), ({ id }) => id)].map(([id, all]) => [
      id,
      all.flatMap(({ address }) => parseNodeAddress(address)?.host ?? []),
    ]),
  )
}

/** Returns the domain for nodes, the empty text if it was turned off, or undefined if the cluster has never had one. */
export function announcedDomainOf(view: View): string | undefined {
  const spec = view.cluster()?.spec
  return spec?.labels[nodeDomainLabel] === undefined ? undefined : (nodeDomainOf(spec) ?? '')
}

/** Reports whether the changes can affect the result of `outsideAddressesOf`. */
export function changesOutsideAddresses(applied: readonly Applied[]): boolean {
  const inputsOf = (node: Node | undefined): unknown => [
    node?.managerAddress,
    node?.description?.outsideAddresses,
  ]
  return applied.some(({ before, after }) => {
    const was = before?.kind === 'node' ? before : undefined
    const is = after?.kind === 'node' ? after : undefined
    return was !== is && !equal(inputsOf(was), inputsOf(is))
  })
}

/** The end of a local tunnel and a link-local address have no meaning on other machines. */
function isShareable(address: string): boolean {
  const host = parseNodeAddress(address)?.host
  if (host === undefined || host === 'localhost' || host.includes('%')) return false
  const ip = parseIp(host)
  return ip === undefined ? address.length <= addressCharactersMax : isRemoteUnicast(ip)
}
