// Parses and formats network addresses, and chooses the address that this machine advertises by
// default.

import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os'
import { containsIp, type HostPort, ipBits, parseCidr, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { lookUp } from '../../core/base/look-up.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'

const defaultPort = 2377
/** IFA_F_TEMPORARY, IFA_F_DADFAILED and IFA_F_DEPRECATED of linux/if_addr.h. */
const unstableFlags = 0x01 | 0x08 | 0x20

/**
 * Matches loopback, container and tunnel interfaces, which are not used to reach other machines.
 */
const inward = /^(lo|docker|br-|veth|virbr|cni|flannel|skep0|sk-|st-|sv[0-9a-f]{8}|tap|tun)/

/**
 * Reports whether other machines might be able to reach this network interface. The result is false
 * for interfaces that a container engine has created.
 */
export function isExternalInterface(name: string): boolean {
  return !inward.test(name)
}

/**
 * Parses an address that was given on this machine: "host:port", "[v6]:port", "host" or the name of
 * a network interface. `port` is the default port. Use `parseNodeAddress` for addresses that come
 * from other nodes. Throws `invalid-argument`.
 */
export function parseHostPort(text: string, port: number = defaultPort): HostPort {
  const address = splitHostPort(text, port)
  return { host: resolveInterface(address.host), port: address.port }
}

/** Works like `parseHostPort`, but an empty host stands for the machine's default address. */
export function parseAdvertised(text: string): HostPort {
  const { host, port } = parseHostPort(text)
  return { host: host === '' ? defaultAddress() : host, port }
}

/**
 * Returns the interface that an address names, even if the interface does not exist yet. A name with
 * a dot is a host name, unless it ends in a VLAN number as in "eth0.7".
 */
export function interfaceIn(text: string): string | undefined {
  const { host } = splitHostPort(text)
  return /^(?!\d+\.)[^.:]{1,15}(\.\d+)*$/.test(host) ? host : undefined
}

/** Works like `parseHostPort`, but leaves the name of an interface as it is. */
export function splitHostPort(text: string, port: number = defaultPort): HostPort {
  const match = /^\[([^\]]+)\](?::(\d+))?$/.exec(text) ?? /^([^:]*)(?::(\d+))?$/.exec(text)
  const bare = match === null && /^[0-9a-fA-F:]+$/.test(text) ? text : undefined
  if (match === null && bare === undefined) {
    throw new CodedError('bad-request', `invalid address ${text}: must be HOST[:PORT]`)
  }
  const given = match?.[2] === undefined ? port : Number(match[2])
  if (given < 1 || given > 65_535) {
    throw new CodedError('bad-request', `invalid address ${text}: port must be 1 to 65535`)
  }
  return { host: bare ?? match?.[1] ?? '', port: given }
}

/** Formats "host:port", with brackets around an IPv6 address. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** Returns the best address of the named interface. Other text is returned unchanged. */
function resolveInterface(name: string): string {
  // An IP address is not an interface name, so skip the lookup. The lookup is slow: listing the
  // interfaces takes as long as a whole API request, and each container makes it slower.
  if (/^[\d.]*$|:/.test(name)) return name
  const own = withoutGuests(lookUp(networkInterfaces(), name) ?? [])
  return bestAddress(own.map(({ address }) => ({ name, address }))) ?? name
}

/**
 * Omits the host addresses (/32 or /128) that lie in a subnet of the same interface. A floating
 * address is such an address, and the kernel may list it before the interface's own address.
 */
function withoutGuests(all: readonly NetworkInterfaceInfo[]): readonly NetworkInterfaceInfo[] {
  const subnets = all.flatMap(({ cidr }) => parseCidr(cidr ?? '') ?? [])
  return all.filter(({ cidr: text }) => {
    const cidr = parseCidr(text ?? '')
    if (cidr === undefined || cidr.prefix < ipBits(cidr.ip.version)) return true
    return !subnets.some((subnet) => subnet.prefix < cidr.prefix && containsIp(subnet, cidr.ip))
  })
}

/**
 * Returns the default address to advertise. A machine without a network uses the loopback address and
 * can form only a single-node cluster.
 */
function defaultAddress(): string {
  const outward = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
    isExternalInterface(name)
      ? withoutGuests(addresses)
          .filter((each) => !each.internal && !each.address.startsWith('fe80:'))
          .map(({ address }) => ({ name, address }))
      : [],
  )
  return bestAddress(outward) ?? '127.0.0.1'
}

/**
 * Chooses the address at which other machines most likely reach this one. It prefers IPv4 to IPv6, a
 * stable IPv6 address to a temporary one, and then the interface with the default route.
 */
export function bestAddress(
  candidates: readonly { readonly name: string; readonly address: string }[],
  read: (path: string) => string = readTextIfAny,
): string | undefined {
  const routed = { 4: defaultRouteInterface(4, read), 6: defaultRouteInterface(6, read) }
  // The columns are the address, the index, the prefix length, the scope, the flags and the name.
  const unstable = read('/proc/net/if_inet6')
    .split('\n')
    .map((line) => line.split(/\s+/))
    .filter(([, , , , flags = '0']) => (Number.parseInt(flags, 16) & unstableFlags) !== 0)
    .map(([hex]) => BigInt(`0x${hex}`))
  const rankOf = ({ name, address }: (typeof candidates)[number]): number => {
    const version = address.includes(':') ? 6 : 4
    const detour = name === routed[version] ? 0 : 1
    if (version === 4) return (isPlaceholder(address) ? 6 : 0) + detour
    if (address.startsWith('fe80:')) return 8
    return (unstable.includes(parseIp(address)?.value ?? 0n) ? 4 : 2) + detour
  }
  return candidates.toSorted((one, other) => rankOf(one) - rankOf(other))[0]?.address
}

/**
 * Reports whether a machine gives itself this IPv4 address on a network without IPv4. It is either
 * link-local (RFC 3927) or belongs to the translator of 464XLAT (RFC 7335).
 */
export function isPlaceholder(host: string): boolean {
  return /^(169\.254\.|192\.0\.0\.[0-7]$)/.test(host)
}

/** Returns the interface of the default route, if there is one (see proc_net(5)). */
export function defaultRouteInterface(
  version: 4 | 6,
  read: (path: string) => string = readTextIfAny,
): string | undefined {
  if (version === 4) return /^(\S+)\t0{8}\t/m.exec(read('/proc/net/route'))?.[1]
  // The kernel lists its "unreachable" entry as a default route of the loopback interface.
  return /^0{32} 00 .* (?!lo$)(\S+)$/m.exec(read('/proc/net/ipv6_route'))?.[1]
}
