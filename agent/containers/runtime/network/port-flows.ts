// Deletes the UDP flows that keep a published host port from reaching its container.
//
// The kernel applies NAT rules only to the first datagram of a flow, and each further datagram
// renews the flow. A client that keeps sending from one socket would therefore never reach a new
// container. TCP needs no such step, because a client reconnects after a reset.

import { type ConntrackFlow, deleteFlowsIf } from '../../../../net/linux/netlink/conntrack.ts'
import { withNetlink } from '../../../../net/linux/netlink/netlink.ts'
import type { ForwardedPort } from './host-ports.ts'

/**
 * Deletes the outdated flows of the ports. Call this after the ports have been added to the rules
 * or deleted from them. Throws the kernel's error.
 */
export function forgetPortFlows(how: 'add' | 'delete', published: readonly ForwardedPort[]): void {
  const ports = published.filter(({ port }) => port.protocol === 'udp')
  if (ports.length === 0) return
  const byNumber = Map.groupBy(ports, ({ port }) => port.publishedPort)
  const own = hostAddresses()
  /** Returns the published ports that receive the datagrams for this destination. */
  const portsAt = ({ destination, destinationPort = 0 }: ConntrackFlow['original']) =>
    (byNumber.get(destinationPort) ?? []).filter(({ port: { hostAddress } }) =>
      hostAddress === undefined
        ? own.has(destination) || destination.startsWith('127.')
        : hostAddress === destination,
    )
  const isOutdated = (toHost: ConntrackFlow['original'], back: ConntrackFlow['reply']): boolean =>
    portsAt(toHost).some(
      ({ address, port }) =>
        how === 'delete' || back.source !== address || back.sourcePort !== port.targetPort,
    )
  // A container may have started the flow itself, as a WireGuard peer does. The client's datagrams
  // then count as replies.
  deleteFlowsIf(
    { version: 4, protocol: 'udp' },
    ({ original, reply }) => isOutdated(original, reply) || isOutdated(reply, original),
  )
}

function hostAddresses(): ReadonlySet<string> {
  return withNetlink(
    (netlink) => new Set(netlink.addresses().map(({ cidr }) => cidr.split('/')[0] ?? '')),
  )
}
