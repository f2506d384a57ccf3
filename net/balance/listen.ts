// Opens the listening socket of a published TCP or UDP port. The socket serves either one address,
// or all IPv4 and IPv6 addresses. After a failure, this file retries and explains the failure to the
// user.

import { formatIp, isLoopback, parseIp } from '../../core/base/address.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { addressesOverlap, withAddress } from '../../core/object/service.ts'
import { keepSocket } from '../linux/sockets/kept-sockets.ts'
import { localAddress, type openTcpListener, openUdpSocket } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import { closeFd } from '../native/ffi.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import type { PortOptions, PortState } from './published-port.ts'

/** How often listening is retried, for example while another program holds the port. */
const listenRetryMs = 1_000

/** Calls `listen` until it no longer throws or the signal is aborted. The first call is synchronous. */
export function listenWithRetries(
  { port, hostAddress, clock, log }: Pick<PortOptions, 'port' | 'hostAddress' | 'clock' | 'log'>,
  plan: {
    readonly protocol: 'tcp' | 'udp'
    readonly signal: AbortSignal
    readonly listen: () => void
    readonly onState: (state: PortState) => void
  },
): void {
  const { protocol, signal, listen, onState } = plan
  const explain = (error: unknown): string =>
    hostAddress !== undefined && isMissingAddress(error)
      ? explainMissing(hostAddress)
      : explainListen(withAddress(hostAddress, port), protocol, error)
  const retry = async (): Promise<void> => {
    let lastReason: string | undefined
    while (!signal.aborted) {
      try {
        listen()
        return onState({ state: 'listening' })
      } catch (error) {
        const reason = explain(error)
        // The log gets the kernel's error, because only the agent can identify the port's holder.
        if (reason !== lastReason)
          log('warn', 'ingress.listen-failed', { port, reason: reasonOf(error) })
        lastReason = reason
        onState({ state: 'failed', reason })
      }
      await clock.sleep(listenRetryMs, signal).catch(() => undefined)
    }
  }
  retry().catch((error: unknown) => {
    const reason = explain(error)
    onState({ state: 'failed', reason })
    log('error', 'ingress.failed', { port, reason })
  })
}

export type ListenAddress = Pick<PortOptions, 'port' | 'hostAddress'>

/**
 * Returns the port's socket from before a restart, or opens a new one. Call `forgetSocket` before
 * closing it. Throws like `bindPort`.
 */
export function openPortSocket(
  address: ListenAddress,
  protocol: 'tcp' | 'udp',
  open: typeof openTcpListener,
): number {
  const name = `port ${protocol} ${address.hostAddress ?? '*'} ${address.port}`
  return keepSocket(name, () => bindPort(address, open))
}

/**
 * Opens a socket on the port's address. Without an address, opens a dual-stack socket, or an IPv4
 * socket on a host without IPv6. On failure, throws an error that contains the errno.
 */
function bindPort({ port, hostAddress }: ListenAddress, open: typeof openTcpListener): number {
  if (hostAddress !== undefined) {
    // If route_localnet is set on an interface, the kernel accepts packets for 127.0.0.1 from other
    // machines. Binding to the loopback interface keeps those packets out.
    return open({
      host: hostAddress,
      // The port must accept clients as soon as its address appears, as a floating address does.
      isFreeBind: true,
      port,
      ...(isLoopbackText(hostAddress) ? { device: 'lo' } : {}),
    })
  }
  try {
    return open({ host: '::', port, hasBothVersions: true })
  } catch (error) {
    if (!isWithoutIpv6(error)) throw error
    return open({ host: '0.0.0.0', port })
  }
}

/** Reports whether this node is known to lack the address. */
export function lacksAddress(address: string): boolean {
  try {
    closeFd(openUdpSocket({ host: address, port: 0 }))
    return false
  } catch (error) {
    return isMissingAddress(error)
  }
}

/** Explains why a port that is bound to this address is closed on this node. */
export function explainMissing(address: string): string {
  return `this node does not have the address ${address}; the port opens when the address appears`
}

/**
 * Reports whether a socket on `hostAddress` would have received a client that a dual-stack socket
 * has accepted.
 */
export function isClientOf(hostAddress: string, { source, destination }: ClientPair): boolean {
  if (!addressesOverlap(hostAddress, destination.address)) return false
  // Another machine cannot complete a handshake from a loopback address.
  return !isLoopbackText(hostAddress) || isLoopbackText(source.address)
}

/** The two ends of a client's connection, as the kernel reports them. */
export type ClientPair = Readonly<Record<'source' | 'destination', ClientAddress>>

/** Returns the two ends of an accepted connection. */
export function pairOf(fd: number, { host, port }: SocketAddress): ClientPair {
  return { source: { address: host, port }, destination: destinationOf(fd) }
}

function isLoopbackText(address: string): boolean {
  const ip = parseIp(address)
  return ip !== undefined && isLoopback(ip)
}

function isMissingAddress(error: unknown): boolean {
  return ['EAFNOSUPPORT', 'EADDRNOTAVAIL'].includes(errnoNameOf(error))
}

/** Returns the local address to which an accepted client has connected. */
export function destinationOf(fd: number): ClientAddress {
  const { host, port } = localAddress(fd)
  const ip = parseIp(host)
  return { address: ip === undefined ? host : formatIp(ip), port }
}

function isWithoutIpv6(error: unknown): boolean {
  return ['EAFNOSUPPORT', 'EADDRNOTAVAIL', 'EINVAL', 'EPROTONOSUPPORT'].includes(errnoNameOf(error))
}

/** This advice is removed from the message if the port is needed to serve host names. */
export const otherPortAdvice = ', or publish another port'

/** Explains why listening on a port has failed, and how to fix it. `place` is PORT or ADDRESS:PORT. */
export function explainListen(
  place: number | string,
  protocol: 'tcp' | 'udp',
  error: unknown,
): string {
  const name = `port ${place}/${protocol}`
  const port = String(place).split(':').at(-1)
  const code = errnoNameOf(error)
  if (code === 'EADDRINUSE') {
    const option = protocol === 'tcp' ? '-ltnp' : '-lunp'
    return `${name} is in use by another program on this node (find it with ss ${option} 'sport = :${port}'): stop that program${otherPortAdvice}; the agent retries every second, so it also takes the port when that program restarts`
  }
  if (code === 'EACCES') return `${name} needs root or CAP_NET_BIND_SERVICE: run the agent as root`
  return `cannot listen on ${name}: ${reasonOf(error)}`
}

function errnoNameOf(error: unknown): string {
  return error instanceof CodedError ? String(error.detail['name'] ?? '') : codeOf(error)
}
