// Reads this machine's IP addresses from the kernel, and chooses the address that replaces one that
// the machine has lost.

import { type Cidr, isLoopback, parseCidr, parseIp, sameIp } from '../../core/base/address.ts'
import { withNetlink } from '../../net/linux/netlink/netlink.ts'
import {
  defaultRouteInterface,
  formatHostPort,
  isExternalInterface,
  isPlaceholder,
  splitHostPort,
} from './addresses.ts'

export interface MachineAddress {
  readonly host: string
  readonly cidr: Cidr
  readonly interfaceName: string
  readonly interfaceIndex: number
  /** Whether the interface is on a link with other machines, such as Ethernet or Wi-Fi. */
  readonly isOnSharedLink: boolean
  /**
   * False for a floating address, and for an IPv6 address that is link-local, temporary, deprecated
   * or still being verified.
   */
  readonly isAdvertisable: boolean
}

export interface MachineAddresses {
  /** All addresses, including those of interfaces that are unplugged. */
  readonly all: readonly MachineAddress[]
  /** The interfaces of the default routes of IPv4 and IPv6. */
  readonly defaultRouteInterface: string | undefined
  readonly defaultRouteInterface6?: string | undefined
}

/** Reads the current addresses. Throws a CodedError if the kernel cannot be queried. */
export function readMachineAddresses(): MachineAddresses {
  return withNetlink((netlink) => {
    const links = new Map(netlink.links().map((link) => [link.index, link]))
    const all = netlink
      .addresses()
      .flatMap(({ index, cidr: text, scope, isUnstable, isFloating }) => {
        const [cidr, link] = [parseCidr(text), links.get(index)]
        if (cidr === undefined || link === undefined) return []
        return {
          host: text.slice(0, text.indexOf('/')),
          cidr,
          interfaceName: link.name,
          interfaceIndex: index,
          isOnSharedLink: link.mac !== undefined && isExternalInterface(link.name),
          isAdvertisable:
            isUnstable !== true &&
            isFloating !== true &&
            (cidr.ip.version === 4 || scope !== 'link'),
        }
      })
    return {
      all,
      defaultRouteInterface: defaultRouteInterface(4),
      defaultRouteInterface6: defaultRouteInterface(6),
    }
  })
}

/** Returns the machine's address that equals `host`, regardless of how `host` is spelled. */
export function findAddress({ all }: MachineAddresses, host: string): MachineAddress | undefined {
  const ip = parseIp(host.replace(/%.*/, '').replace(/^::ffff:(?=\d+\.)/, ''))
  return ip === undefined ? undefined : all.find(({ cidr }) => sameIp(cidr.ip, ip))
}

/** Reports whether a socket can be bound to `host`. Wildcard and loopback addresses always can. */
export function hasAddress(machine: MachineAddresses, host: string): boolean {
  return isWildcard(host) || isLoopbackHost(host) || findAddress(machine, host) !== undefined
}

export function isWildcard(host: string): boolean {
  return /^[0.:]*$/.test(host)
}

/**
 * Returns the host:port to bind, so that the listener covers the advertised host. As in Docker,
 * 0.0.0.0 means all addresses. It includes IPv6 only if the node advertises an IPv6 address,
 * because the firewall of another node may have rules for IPv4 only.
 */
export function coveringAddress(listenAddress: string, advertisedHost: string): string {
  const { host, port } = splitHostPort(listenAddress)
  const isWidened = isWildcard(host) && advertisedHost.includes(':')
  return isWidened ? formatHostPort({ host: '::', port }) : listenAddress
}

export function isLoopbackHost(host: string): boolean {
  const ip = parseIp(host)
  return ip !== undefined && isLoopback(ip)
}

/**
 * Returns the address of the named interface that succeeds `current`, or undefined if there is none
 * yet. The current address is kept while the interface has it. The IP version never changes, because
 * a DHCP client removes the old lease before it adds the new one, and only IPv6 addresses remain in
 * between.
 */
export function addressOn(
  machine: MachineAddresses,
  interfaceName: string | undefined,
  current: string,
): string | undefined {
  const version = current.includes(':') ? 6 : 4
  const candidates = machine.all.filter(
    (each) =>
      each.interfaceName === interfaceName &&
      each.isAdvertisable &&
      each.cidr.ip.version === version,
  )
  // A DHCP client falls back to 169.254.0.0/16 while there is no server, and may keep that address.
  const leased = candidates.filter(({ host }) => !isPlaceholder(host))
  const best = leased.length > 0 ? leased : candidates
  const own = findAddress(machine, current)
  return own !== undefined && best.includes(own) ? current : best[0]?.host
}

/**
 * Returns the address that a node without address flags advertises, given the address that it has
 * advertised so far. `home` is the interface that the node has been using. Another interface is
 * chosen only while `home` has no address and the other interface has the default route, so that a
 * late lease does not move the node to an unrelated network.
 *
 * The IP version changes only for a node that was created without a network. That node takes an IPv6
 * address if no IPv4 address appears, and returns to IPv4 if a lease with a default route follows.
 */
export function nextDefaultAddress(
  machine: MachineAddresses,
  { current, home }: { readonly current: string; readonly home: string | undefined },
): string {
  const same = successorOf(machine, current, home) ?? current
  if (home !== undefined) return same
  const isUsable = (host: string): boolean => !isLoopbackHost(host) && !isPlaceholder(host)
  if (current.includes(':')) {
    const routed = [machine.defaultRouteInterface].find((name) => isExternalInterface(name ?? ''))
    const leased = addressOn(machine, routed, '0.0.0.0')
    return leased !== undefined && isUsable(leased) ? leased : same
  }
  const isOffline = isLoopbackHost(current) && !isUsable(same)
  return isOffline ? (successorOf(machine, '::', home) ?? same) : same
}

/** Returns the best address that has the IP version of `current`. */
function successorOf(
  machine: MachineAddresses,
  current: string,
  home: string | undefined,
): string | undefined {
  const own = findAddress(machine, current)?.interfaceName
  const others = [
    current.includes(':') ? machine.defaultRouteInterface6 : machine.defaultRouteInterface,
    own,
    ...(home === undefined ? machine.all.map(({ interfaceName }) => interfaceName) : []),
  ].filter((name) => name !== undefined && isExternalInterface(name))
  const found = [home, ...others].map((name) => addressOn(machine, name, current))
  return found.find((host) => host !== undefined)
}
