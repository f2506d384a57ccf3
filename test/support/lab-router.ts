// A NAT router between a lab host and the switch, which then plays the Internet.
//
//   switch            router LABEL-nN-rt                            host LABEL-nN
//   pN -------------- wan 10.99.0.(10 + N) | lan 10.0.0.1 --------- eth0 10.0.0.4       'cloud'
//                                          | lan 192.168.1.1 ------ eth0 192.168.1.10   'shop'
//
// The router takes over the host's address and its port on the switch, so faults of that port affect
// the uplink. Every router has its own private network, and all hosts of a kind have the same address.

import { ip, iptables, runIn } from './lab-commands.ts'

const kinds = {
  /** One-to-one NAT, as in front of a cloud VM. Every port of the public address leads to the host. */
  cloud: { gateway: '10.0.0.1', hostAddress: '10.0.0.4', admitsConnections: true },
  /** The router of a shop or a home. The host can open connections, but cannot accept any. */
  shop: { gateway: '192.168.1.1', hostAddress: '192.168.1.10', admitsConnections: false },
} as const

export type NatKind = keyof typeof kinds

export interface Router {
  readonly namespace: string
  /** The router's address in the private network, which is a /24. */
  readonly gateway: string
  readonly hostAddress: string
  readonly admitsConnections: boolean
}

/**
 * Creates a router, to which the caller adds the devices `wan` and `lan`. The host cannot
 * reach its own public address, because the router does no hairpinning.
 */
export function addRouter(namespace: string, kind: NatKind, publicAddress: string): Router {
  const { gateway, hostAddress, admitsConnections } = kinds[kind]
  ip('netns', 'add', namespace)
  runIn(namespace, 'sh', '-ec', 'echo 1 >/proc/sys/net/ipv4/ip_forward')
  const append = (table: string, rule: string): void =>
    iptables(namespace, '--table', table, '--append', ...rule.split(' '))
  append('nat', 'POSTROUTING --out-interface wan --jump MASQUERADE')
  append('filter', `INPUT --destination ${publicAddress} --jump DROP`)
  if (admitsConnections) {
    append('nat', `PREROUTING --in-interface wan --jump DNAT --to-destination ${hostAddress}`)
  }
  return { namespace, gateway, hostAddress, admitsConnections }
}
