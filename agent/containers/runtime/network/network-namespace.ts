// Creates a container's network namespace and the veth pairs that connect the namespace to the
// bridges of the container's networks.
//
// The agent creates the namespace before the container starts. The kernel removes the namespace and
// its veth pairs when the last process exits, so no cleanup is needed. The addresses come from the
// container's stored config.

import { parseIp } from '../../../../core/base/address.ts'
import { CodedError } from '../../../../core/base/error.ts'
import {
  inNamespace,
  inNewNamespace,
  openNamespace,
  openOwnNamespace,
} from '../../../../net/linux/namespace.ts'
import type { Link } from '../../../../net/linux/netlink/link.ts'
import { withNetlink } from '../../../../net/linux/netlink/netlink.ts'
import { setSysctl } from '../../../../net/linux/sysctl.ts'
import { highestGroup } from '../../../../net/linux/user-namespace.ts'
import { closeFd } from '../../../../net/native/ffi.ts'
import { vethPrefix, vethSuffixLength } from '../../../base/own-links.ts'
import { sha256Hex } from '../../../base/sha256.ts'
import { isOverlay, mtuOf, type RuntimeEndpoint } from './network.ts'

/** The interface index of lo. */
const loopback = 1

export interface NamespacePlan {
  /** The container's ID, from which the names of its veth links are derived. */
  readonly id: string
  readonly endpoints: readonly RuntimeEndpoint[]
}

/**
 * Creates a network namespace with its veth pairs and returns a descriptor that the caller must
 * close. Throws the kernel's error, and leaves nothing behind in that case.
 */
export function openNetwork({ id, endpoints }: NamespacePlan): number {
  const fd = inNewNamespace(() => {
    // As in Docker, unprivileged programs may listen on low ports and use ping.
    setSysctl('net/ipv4/ip_unprivileged_port_start', '0')
    setSysctl('net/ipv4/ping_group_range', `0 ${highestGroup()}`)
    withNetlink((netlink) => netlink.setLink({ index: loopback, isUp: true }))
    return openOwnNamespace()
  })
  try {
    endpoints.forEach((endpoint, number) => {
      const { parent, mac } = endpoint
      if (parent === undefined) addVethPair({ id, endpoint, number, fd })
      else {
        withNetlink((netlink) =>
          netlink.addMacvlan({ name: `eth${number}`, parent, mac, namespaceFd: fd }),
        )
        inNamespace(fd, () => setUp(endpoint, number))
      }
    })
    return fd
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

interface VethPlan {
  readonly id: string
  readonly endpoint: RuntimeEndpoint
  /** The N in the container's interface name ethN. */
  readonly number: number
  /** The descriptor of the container's network namespace. */
  readonly fd: number
}

/**
 * Returns the key of a veth pair, which version 0.4.0 and earlier used as its name. On an overlay
 * network, a task inherits the address of its predecessor, whose namespace lives on while it has
 * unacknowledged TCP data. The key is derived from the address there, so that the new link replaces
 * the old one.
 */
function vethKey({ id, endpoint, number }: Omit<VethPlan, 'fd'>): string {
  const { network, addresses } = endpoint
  const ip = parseIp(addresses[0] ?? '')
  if (!isOverlay(network) || ip?.version !== 4) return `sv${id.slice(0, 11)}${number}`
  return `sv${ip.value.toString(16).padStart(8, '0')}${network.bridge.slice(-5)}`
}

/** Returns the name of the host's end. The key is too long for it, so the name has 46 bits of its hash. */
function vethName(key: string): string {
  const hash = BigInt(`0x${sha256Hex(Buffer.from(key))}`)
  return vethPrefix + hash.toString(36).slice(-vethSuffixLength)
}

function addVethPair({ id, endpoint, number, fd }: VethPlan): void {
  const { name: network, bridge } = endpoint.network
  withNetlink((outside) => {
    const master = outside.link(bridge)?.index
    if (master === undefined) {
      throw new CodedError(
        'failed-precondition',
        `network ${network}: bridge ${bridge} does not exist`,
      )
    }
    const key = vethKey({ id, endpoint, number })
    const name = vethName(key)
    // Remove any veth link with either name first. The link can remain from an earlier attempt or an
    // earlier task whose network namespace is still being destroyed.
    outside.removeLink(key)
    outside.removeLink(name)
    const { index } = outside.addVeth({
      name,
      master,
      mtu: mtuOf(endpoint.network, outside),
      peer: `eth${number}`,
      peerNamespaceFd: fd,
      peerMac: endpoint.mac,
    })
    // IPv6 is disabled on the host's end of the veth pair, because a bridge port needs no address.
    // With IPv6 enabled, each port would add three routes and send announcements to all other
    // ports.
    setSysctl(`net/ipv6/conf/${name}/disable_ipv6`, '1')
    // The bridge's name is stored in the veth link's alias, so that the link can be reattached if
    // the bridge is recreated. The alias needs a separate request, because the kernel ignores it
    // when a link is created.
    outside.setLink({ index, alias: bridge, isUp: true })
  })
  inNamespace(fd, () => setUp(endpoint, number))
}

function setUp({ network, addresses }: RuntimeEndpoint, number: number): void {
  withNetlink((netlink) => {
    const index = netlink.link(`eth${number}`)?.index ?? 0
    // IPv6 is disabled on an interface that has no IPv6 address. Otherwise the interface would get
    // a link-local address, and programs would try IPv6 and fail.
    if (addresses.every((address) => !address.includes(':'))) {
      setSysctl(`net/ipv6/conf/eth${number}/disable_ipv6`, '1')
    }
    const gateways: string[] = []
    for (const address of addresses) {
      const isIp6 = address.includes(':')
      const subnet = network.subnets.find((each) => each.subnet.includes(':') === isIp6)
      if (subnet === undefined) continue
      const cidr = `${address}/${subnet.subnet.split('/')[1]}`
      netlink.addAddress({ index, cidr, hasNoDad: true })
      if (!network.isInternal) gateways.push(subnet.gateway)
    }
    netlink.setLink({ index, isUp: true })
    for (const gateway of gateways) {
      const destination = gateway.includes(':') ? '::/0' : '0.0.0.0/0'
      // The first network that is not internal provides the default route.
      const isTaken = netlink
        .routes()
        .some((route) => route.destination === destination && route.gateway)
      if (!isTaken) netlink.addRoute({ destination, gateway })
    }
  })
}

/** Connects a running container to another network. Throws the kernel's error. */
export function connectContainer(pid: number, id: string, endpoint: RuntimeEndpoint): void {
  const fd = openNamespace(`/proc/${pid}/ns/net`)
  try {
    const taken = inNamespace(fd, linksHere)
    let number = 0
    while (taken.some(({ name }) => name === `eth${number}`)) number += 1
    addVethPair({ id, endpoint, number, fd })
  } finally {
    closeFd(fd)
  }
}

/** Removes the container's interface that has these addresses, if there is one. */
export function disconnectContainer(pid: number, addresses: readonly string[]): void {
  const fd = openNamespace(`/proc/${pid}/ns/net`)
  try {
    inNamespace(fd, () => {
      withNetlink((netlink) => {
        const found = netlink
          .addresses()
          .find(({ cidr }) => addresses.includes(cidr.split('/')[0] ?? ''))
        if (found !== undefined) netlink.removeLink(found.index)
      })
    })
  } finally {
    closeFd(fd)
  }
}

function linksHere(): readonly Link[] {
  return withNetlink((netlink) => netlink.links())
}
