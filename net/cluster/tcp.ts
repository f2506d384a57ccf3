// Dials TCP connections with a timeout, and sets the socket options for connections between nodes.

import type { Socket } from 'node:net'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import {
  descriptorOf,
  isRetransmitting,
  roundTripMsOf,
  setTcpOptions,
  type TcpProgress,
  tcpInfoOf,
  tcpProgressOf,
} from '../linux/sockets/socket.ts'
import { dialTcp } from '../linux/sockets/tcp-socket.ts'

/** The address on which a node listens. */
export interface Address {
  readonly host: string
  readonly port: number
}

/** Formats an address as "host:port", with brackets around an IPv6 host. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** The timeout for the TCP handshake, which excludes the Noise handshake. */
export const connectTimeoutMs = 3_000
/** This is longer than the pauses between the pings of keepalive.ts, so it adds no traffic. */
const keepAliveMs = 30_000
/** The value of TCP_USER_TIMEOUT. It equals the timeout in keepalive.ts. dropout-guard.ts overrides it. */
const userTimeoutMs = 12_000
/**
 * The maximum amount of unsent data in the socket's kernel buffer. The limit is small because a new
 * heartbeat must wait until that data has been sent. On a slow network, this wait can be long.
 */
const unsentBytesMax = 64 * 1024

/**
 * Returns a connected and configured socket. Rejects with `unavailable` (naming the address and the
 * reason), with `timeout`, or with `invalid-argument` if the port is invalid.
 */
export function dial(
  address: Address,
  options: { readonly timers: Timers; readonly signal?: AbortSignal | undefined },
): Promise<Socket> {
  const { timers, signal } = options
  return new Promise((resolve, reject) => {
    const socket = dialTcp(address)
    const fail = (error: CodedError): void => {
      socket.destroy()
      settle(() => reject(error))
    }
    const abort = (): void => fail(refused(address, 'the attempt was cancelled'))
    const cancel = timers.after(connectTimeoutMs, () => {
      const text = `${formatAddress(address)} did not respond within ${connectTimeoutMs / 1_000} s`
      fail(new CodedError('timeout', text))
    })
    const settle = (run: () => void): void => {
      cancel()
      signal?.removeEventListener('abort', abort)
      socket.off('connect', connected).off('error', failed)
      run()
    }
    const failed = (error: NodeJS.ErrnoException): void =>
      fail(refused(address, shortReasonOf(error)))
    const connected = (): void => {
      tune(socket)
      settle(() => resolve(socket))
    }
    socket.on('connect', connected).on('error', failed)
    if (signal?.aborted === true) abort()
    else signal?.addEventListener('abort', abort, { once: true })
  })
}

/**
 * Configures the socket to send small messages immediately and to let the kernel detect a dead
 * peer.
 */
export function tune(socket: Socket): void {
  socket.setNoDelay(true)
  socket.setKeepAlive(true, keepAliveMs)
  withDescriptor(socket, (fd) => setTcpOptions(fd, { userTimeoutMs, unsentBytesMax }))
}

/**
 * Returns the round-trip time that the kernel has measured, or 0 if it is unavailable. The `shortest`
 * time describes only the network, whereas the `smoothed` time includes delayed acknowledgements.
 */
export function roundTripMs(socket: Socket, kind: 'smoothed' | 'shortest' = 'smoothed'): number {
  const read = (fd: number): number =>
    kind === 'smoothed' ? roundTripMsOf(fd) : tcpInfoOf(fd).roundTripMsMin
  return withDescriptor(socket, read) ?? 0
}

/** Reports whether packets are being lost. The kernel of a peer that is only busy still acknowledges them. */
export function isPathSilent(socket: Socket): boolean {
  return withDescriptor(socket, isRetransmitting) ?? false
}

export function progressOf(socket: Socket): TcpProgress | undefined {
  return withDescriptor(socket, tcpProgressOf)
}

/** Returns undefined if the socket has closed, or if the kernel does not support the call. */
function withDescriptor<T>(socket: Socket, call: (fd: number) => T): T | undefined {
  const fd = descriptorOf(socket)
  try {
    return fd === undefined ? undefined : call(fd)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return undefined
  }
}

function refused(address: Address, why: string): CodedError {
  return new CodedError('unavailable', `cannot connect to ${formatAddress(address)}: ${why}`)
}
