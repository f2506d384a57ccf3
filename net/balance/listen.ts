// Opens the listening socket of a published TCP or UDP port. The socket serves both IPv4 and IPv6.
// After a failure, this file retries and explains the failure to the user.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { localAddress, type openTcpListener } from '../linux/sockets/socket.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import type { PortOptions, PortState } from './published-port.ts'

/** How often listening is retried, for example while another program holds the port. */
const listenRetryMs = 1_000

/** Calls `listen` until it no longer throws or the signal is aborted. The first call is synchronous. */
export function listenWithRetries(
  { port, clock, log }: Pick<PortOptions, 'port' | 'clock' | 'log'>,
  plan: {
    readonly protocol: 'tcp' | 'udp'
    readonly signal: AbortSignal
    readonly listen: () => void
    readonly onState: (state: PortState) => void
  },
): void {
  const { protocol, signal, listen, onState } = plan
  const retry = async (): Promise<void> => {
    let lastReason: string | undefined
    while (!signal.aborted) {
      try {
        listen()
        return onState({ state: 'listening' })
      } catch (error) {
        const reason = explainListen(port, protocol, error)
        if (reason !== lastReason) log('warn', 'ingress.listen-failed', { port, reason })
        lastReason = reason
        onState({ state: 'failed', reason })
      }
      await clock.sleep(listenRetryMs, signal).catch(() => undefined)
    }
  }
  retry().catch((error: unknown) => {
    const reason = explainListen(port, protocol, error)
    onState({ state: 'failed', reason })
    log('error', 'ingress.failed', { port, reason })
  })
}

/**
 * Opens a dual-stack socket, or an IPv4 socket on a host without IPv6. On failure, throws an error
 * that contains the errno.
 */
export function openDualStack(port: number, open: typeof openTcpListener): number {
  try {
    return open({ host: '::', port, hasBothVersions: true })
  } catch (error) {
    if (!isWithoutIpv6(error)) throw error
    return open({ host: '0.0.0.0', port })
  }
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

/** Explains why listening on a port has failed, and how to fix it. */
export function explainListen(port: number, protocol: 'tcp' | 'udp', error: unknown): string {
  const name = `port ${port}/${protocol}`
  const code = errnoNameOf(error)
  if (code === 'EADDRINUSE') {
    const option = protocol === 'tcp' ? '-ltnp' : '-lunp'
    return `${name} is in use by another program on this node (find it with ss ${option} 'sport = :${port}'): stop that program${otherPortAdvice}; the agent retries every second`
  }
  if (code === 'EACCES') return `${name} needs root or CAP_NET_BIND_SERVICE: run the agent as root`
  return `cannot listen on ${name}: ${reasonOf(error)}`
}

function errnoNameOf(error: unknown): string {
  return error instanceof CodedError ? String(error.detail['name'] ?? '') : codeOf(error)
}
