// Creates neighbouring machines for a test that runs in its own network namespace (see leaveNetwork
// in runtime.ts). Each neighbour has its own link and address, and can act as a client, a server or
// a router.

import { spawn } from 'node:child_process'
import { inNamespace, inNewNamespace, openOwnNamespace } from '../../net/linux/namespace.ts'
import { type Netlink, withNetlink } from '../../net/linux/netlink/netlink.ts'
import { encodeIp } from '../../net/linux/sockets/ip-bytes.ts'
import { setSysctl } from '../../net/linux/sysctl.ts'
import { checked, closeFd, fastLibc } from '../../net/native/ffi.ts'

export interface Neighbor {
  /**
   * Connects to a TCP server from the neighbour and returns the response, or '' if the server is
   * unreachable.
   */
  readonly ask: (address: string, port: number) => Promise<string>
  /** Sends this text to every client of a port until the neighbour is closed. */
  readonly answer: (port: number, words: string) => void
  /** Adds routes to these networks through the test's host. */
  readonly routeByHost: (...destinations: readonly string[]) => void
  /** Sends an IPv6 router advertisement with this lifetime (RFC 4861, 4.2). */
  readonly advertise: (lifetimeSeconds: number) => void
  readonly close: () => void
}

/**
 * Creates a neighbour on a new link with the subnets 10.9.NUMBER.0/24 and fd09:NUMBER::/64. The
 * host's address ends in 1, and the neighbour's in 2. If `bridge` is given, the link is a port of
 * that bridge, like a container's link, and the address of a second neighbour on the bridge ends in
 * 3.
 */
export function openNeighbor(link: string, number: number, bridge?: string): Neighbor {
  const fd = inNewNamespace(() => {
    // Without duplicate address detection, the link-local address is usable immediately instead of
    // after a second.
    setSysctl('net/ipv6/conf/default/accept_dad', '0')
    return openOwnNamespace()
  })
  const servers: ReturnType<typeof spawn>[] = []
  const known = bridge === undefined ? undefined : withNetlink((netlink) => netlink.link(bridge))
  const [here, there] = [1, known === undefined ? 2 : 3].map((last) => [
    `10.9.${number}.${last}/24`,
    `fd09:${number}::${last}/64`,
  ])
  withNetlink((netlink) => {
    const master =
      bridge === undefined ? undefined : (known ?? netlink.addBridge({ name: bridge })).index
    const port = { name: link, peer: 'eth0', peerNamespaceFd: fd, isUp: true }
    const veth = netlink.addVeth(master === undefined ? port : { ...port, master })
    const index = master ?? veth.index
    if (known !== undefined) return
    for (const cidr of here ?? []) netlink.addAddress({ index, cidr, hasNoDad: true })
    netlink.setLink({ index, isUp: true })
  })
  const inside = <T>(act: (netlink: Netlink, index: number) => T): T =>
    inNamespace(fd, () => withNetlink((netlink) => act(netlink, netlink.link('eth0')?.index ?? 0)))
  inside((netlink, index) => {
    netlink.setLink({ index: 1, isUp: true })
    for (const cidr of there ?? []) netlink.addAddress({ index, cidr, hasNoDad: true })
    netlink.setLink({ index, isUp: true })
  })
  const enter = ['--net=/proc/self/fd/3', '--', 'busybox']
  return {
    ask: async (address, port) => {
      const words = [...enter, 'nc', '-w', '1', address, `${port}`]
      const { stdout } = spawn('nsenter', words, { stdio: ['ignore', 'pipe', 'ignore', fd] })
      return ((await stdout?.toArray()) ?? []).join('').trim()
    },
    answer: (port, words) => {
      const program = ['nc', '-ll', '-p', `${port}`, '-e', 'echo', words]
      servers.push(
        spawn('nsenter', [...enter, ...program], { stdio: ['ignore', 'ignore', 'inherit', fd] }),
      )
    },
    routeByHost: (...destinations) =>
      inside((netlink) => {
        for (const destination of destinations) {
          const [gateway = ''] = here?.[destination.includes(':') ? 1 : 0]?.split('/') ?? []
          netlink.addRoute({ destination, gateway })
        }
      }),
    advertise: (lifetimeSeconds) =>
      inside((_netlink, index) => sendAdvertisement(index, lifetimeSeconds)),
    close: () => {
      for (const server of servers) server.kill()
      closeFd(fd)
    },
  }
}

const [AF_INET6, SOCK_RAW, IPPROTO_IPV6, IPPROTO_ICMPV6] = [10, 3, 41, 58]
const [IPV6_MULTICAST_IF, IPV6_MULTICAST_HOPS] = [17, 18]
const ROUTER_ADVERTISEMENT = 134

/** Sends a router advertisement from the thread's current namespace to all nodes on the link. */
export function sendAdvertisement(index: number, lifetimeSeconds: number): void {
  const calls = fastLibc()
  const fd = checked('raw socket', calls.socket(AF_INET6, SOCK_RAW, IPPROTO_ICMPV6))
  try {
    const set = (option: number, value: number): void => {
      const bytes = Buffer.alloc(4)
      bytes.writeInt32LE(value)
      checked('socket option', calls.setsockopt(fd, IPPROTO_IPV6, option, bytes, 4))
    }
    // Receivers ignore an advertisement unless its hop limit is 255, which proves that it came from
    // this link.
    set(IPV6_MULTICAST_HOPS, 255)
    set(IPV6_MULTICAST_IF, index)
    // The fields are type, code, checksum (set by the kernel), hop limit, flags, lifetime,
    // reachable time and retransmission time.
    const message = Buffer.alloc(16)
    message.writeUInt8(ROUTER_ADVERTISEMENT, 0)
    message.writeUInt8(64, 4)
    message.writeUInt16BE(lifetimeSeconds, 6)
    // struct sockaddr_in6: family, port, flow, address, scope.
    const everybody = Buffer.alloc(28)
    everybody.writeUInt16LE(AF_INET6, 0)
    everybody.set(encodeIp('ff02::1').bytes, 8)
    everybody.writeUInt32LE(index, 24)
    const sent = calls.sendto(fd, message, message.length, 0, everybody, everybody.length)
    checked('router advertisement', sent)
  } finally {
    closeFd(fd)
  }
}
