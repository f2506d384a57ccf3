// Parses and formats network addresses, and chooses the address that this machine advertises by
// default.

import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os'
import { containsIp, type HostPort, ipBits, parseCidr } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { readFileSync } from '../../net/linux/kernel-files.ts'

const defaultPort = 2377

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
    throw new CodedError('invalid-argument', `invalid address ${text}: must be HOST[:PORT]`)
  }
  const given = match?.[2] === undefined ? port : Number(match[2])
  if (given < 1 || given > 65_535) {
    throw new CodedError('invalid-argument', `invalid address ${text}: port must be 1 to 65535`)
  }
  return { host: bare ?? match?.[1] ?? '', port: given }
}

/** Formats "host:port", with brackets around an IPv6 address. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/**
 * Returns the first address of the named interface, preferring IPv4. Text that is not an interface
 * name is returned unchanged.
 */
function resolveInterface(name: string): string {
  // An IP address is not an interface name, so skip the lookup. The lookup is slow: listing the
  // interfaces takes as long as a whole API request, and each container makes it slower.
  if (/^[\d.]*$|:/.test(name)) return name
  const addresses = networkInterfaces()[name]
  if (addresses === undefined) return name
  const own = withoutGuests(addresses)
  const first = own.find((each) => each.family === 'IPv4') ?? own[0]
  return first?.address ?? name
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
 * Returns the default address to advertise. The interface with the default route is preferred.
 * Otherwise any external interface is used. A machine without a network uses the loopback address
 * and can form only a single-node cluster.
 */
function defaultAddress(): string {
  const outward = Object.entries(networkInterfaces()).flatMap(([name, addresses = []]) =>
    isExternalInterface(name)
      ? withoutGuests(addresses)
          .filter((each) => !each.internal && !each.address.startsWith('fe80:'))
          .map((each) => ({ name, ...each }))
      : [],
  )
  const byRoute = outward.find(
    (each) => each.name === defaultRouteInterface() && each.family === 'IPv4',
  )
  const chosen = byRoute ?? outward.find((each) => each.family === 'IPv4') ?? outward[0]
  return chosen?.address ?? '127.0.0.1'
}

/**
 * Returns the interface of the IPv4 default route, if any, according to /proc/net/route (see
 * proc(5)).
 */
export function defaultRouteInterface(): string | undefined {
  try {
    const lines = readFileSync('/proc/net/route', 'utf8').split('\n').slice(1)
    const route = lines.map((line) => line.split('\t')).find((cells) => cells[1] === '00000000')
    return route?.[0]
  } catch {
    return undefined
  }
}
