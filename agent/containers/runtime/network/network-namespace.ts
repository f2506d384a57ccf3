// Network namespace of a container, and the veth pairs from there to the bridges of its networks.
//
// The namespace is made by the agent before the container starts, and lives as long as one of its
// processes; the veth pairs go with it, so there is nothing to be removed afterwards. Addresses are
// what the container's folder says.

import { CodedError } from '../../../../core/base/error.ts'
import {
  inNamespace,
  inNewNamespace,
  openNamespace,
  openOwnNamespace,
} from '../../../../net/linux/namespace.ts'
import type { Link } from '../../../../net/linux/netlink/link.ts'
import { Netlink } from '../../../../net/linux/netlink/netlink.ts'
import { setSysctl } from '../../../../net/linux/sysctl.ts'
import { highestGroup } from '../../../../net/linux/user-namespace.ts'
import { closeFd } from '../../../../net/native/ffi.ts'
import { mtuOf, type RuntimeEndpoint } from './network.ts'

/** Index of lo. */
const loopback = 1

export interface NamespacePlan {
  /** Of the container: its links are called by it. */
  readonly id: string
  readonly endpoints: readonly RuntimeEndpoint[]
}

/**
 * A network namespace with its veth pairs; the descriptor is the caller's. Throws the
 * kernel's error; nothing is left then.
 */
export function openNetwork({ id, endpoints }: NamespacePlan): number {
  const fd = inNewNamespace(() => {
    // Programs that are not root may answer on port 80 and ping, as with Docker.
    setSysctl('net/ipv4/ip_unprivileged_port_start', '0')
    setSysctl('net/ipv4/ping_group_range', `0 ${highestGroup()}`)
    const netlink = new Netlink()
    netlink.setLink({ index: loopback, isUp: true })
    netlink.close()
    return openOwnNamespace()
  })
  try {
    endpoints.forEach((endpoint, number) => {
      addVethPair({ id, endpoint, number, fd })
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
  /** ethN in the container. */
  readonly number: number
  /** Of its namespace. */
  readonly fd: number
}

function addVethPair({ id, endpoint, number, fd }: VethPlan): void {
  const { name: network, bridge } = endpoint.network
  const outside = new Netlink()
  try {
    const master = outside.link(bridge)?.index
    if (master === undefined) {
      throw new CodedError(
        'failed-precondition',
        `network ${network}: there is no bridge ${bridge}`,
      )
    }
    const name = `sv${id.slice(0, 11)}${number}`
    // One of an earlier try whose namespace is not quite gone.
    outside.removeLink(name)
    const { index } = outside.addVeth({
      name,
      master,
      mtu: mtuOf(endpoint.network, outside),
      peer: `eth${number}`,
      peerNamespaceFd: fd,
      peerMac: endpoint.mac,
    })
    // A port of a bridge needs no address. With one, each would bring three routes, and tell all others of itself.
    setSysctl(`net/ipv6/conf/${name}/disable_ipv6`, '1')
    // Should the bridge be lost; the kernel takes no alias for a link that is being made.
    outside.setLink({ index, alias: bridge, isUp: true })
  } finally {
    outside.close()
  }
  inNamespace(fd, () => setUp(endpoint, number))
}

function setUp({ network, addresses }: RuntimeEndpoint, number: number): void {
  const netlink = new Netlink()
  try {
    const index = netlink.link(`eth${number}`)?.index ?? 0
    // Or it would give itself an address, and programs would look for others in vain.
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
      // The first network that leads outside has it.
      const isTaken = netlink
        .routes()
        .some((route) => route.destination === destination && route.gateway)
      if (!isTaken) netlink.addRoute({ destination, gateway })
    }
  } finally {
    netlink.close()
  }
}

/** Puts a container that runs on one more network. Throws the kernel's error. */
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

/** Removes its interface with these addresses. Fine when there is none. */
export function disconnectContainer(pid: number, addresses: readonly string[]): void {
  const fd = openNamespace(`/proc/${pid}/ns/net`)
  try {
    inNamespace(fd, () => {
      const netlink = new Netlink()
      try {
        const found = netlink
          .addresses()
          .find(({ cidr }) => addresses.includes(cidr.split('/')[0] ?? ''))
        if (found !== undefined) netlink.removeLink(found.index)
      } finally {
        netlink.close()
      }
    })
  } finally {
    closeFd(fd)
  }
}

function linksHere(): readonly Link[] {
  const netlink = new Netlink()
  try {
    return netlink.links()
  } finally {
    netlink.close()
  }
}
