// Dials TCP connections with a timeout, and sets the socket options for connections between nodes.

import type { Socket } from 'node:net'
import { isIP } from 'node:net'
import type { Duplex } from 'node:stream'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Timers } from '../base/clock.ts'
import { dialHost } from '../linux/sockets/host-dial.ts'
import {
  descriptorOf,
  isRetransmitting,
  roundTripMsOf,
  setTcpOptions,
  type TcpProgress,
  tcpInfoOf,
  tcpProgressOf,
} from '../linux/sockets/socket.ts'

/** The address on which a node listens. */
export interface Address {
  readonly host: string
  readonly port: number
  /** Present if the address is reached through HTTPS. `nodeId` is the manager that should answer. */
  readonly tunnel?: (to: {
    readonly nodeId: NodeId | undefined
    readonly signal: AbortSignal
  }) => Promise<{ readonly link: Duplex; readonly socket: Socket }>
}

/** Formats an address as "host:port", with brackets around an IPv6 host. */
export function formatAddress({ host, port, tunnel }: Address): string {
  if (tunnel !== undefined) return `https://${host}`
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** The timeout for the TCP handshake, which excludes the Noise handshake. */
export const connectTimeoutMs = 3_000
/** The additional time for resolving a host name, which takes up to two round trips of a slow link. */
const lookupMsMax = 5_000
/** This is longer than the pauses between the pings of keepalive.ts, so it adds no traffic. */
const keepAliveMs = 30_000
/** The value of TCP_USER_TIMEOUT. It equals the timeout in keepalive.ts. dropout-guard.ts overrides it. */
const userTimeoutMs = 12_000
/** This covers a satellite link's round trip and a delayed acknowledgement. */
const acknowledgementMsMax = 1_000
/**
 * The maximum amount of unsent data in the socket's kernel buffer. The limit is small because a new
 * heartbeat must wait until that data has been sent. On a slow network, this wait can be long.
 */
const unsentBytesMax = 64 * 1024

/**
 * Returns a connected and configured socket. Rejects with `unavailable` (naming the address and the
 * reason), with `timeout`, or with `invalid-argument` if the port is invalid.
 */
export async function dial(
  address: Address,
  options: { readonly timers: Timers; readonly signal?: AbortSignal | undefined },
): Promise<Socket> {
  const { timers: clock, signal } = options
  const timeoutMs = connectTimeoutMs + (isIP(address.host) === 0 ? lookupMsMax : 0)
  const ending = new AbortController()
  const abort = (): void => ending.abort(refused(address, 'the attempt was cancelled'))
  const cancel = clock.after(timeoutMs, () => {
    const text = `${formatAddress(address)} did not respond within ${timeoutMs / 1_000} s`
    ending.abort(new CodedError('timeout', text))
  })
  if (signal?.aborted === true) abort()
  else signal?.addEventListener('abort', abort, { once: true })
  try {
    const socket = await dialHost(address, { clock, signal: ending.signal })
    tune(socket)
    return socket
  } catch (error) {
    throw error instanceof CodedError ? error : refused(address, shortReasonOf(error))
  } finally {
    cancel()
    signal?.removeEventListener('abort', abort)
  }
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
export function roundTripMs(
  socket: Socket | undefined,
  kind: 'smoothed' | 'shortest' = 'smoothed',
): number {
  const read = (fd: number): number =>
    kind === 'smoothed' ? roundTripMsOf(fd) : tcpInfoOf(fd).roundTripMsMin
  return withDescriptor(socket, read) ?? 0
}

/** Reports whether packets are being lost. The kernel of a peer that is only busy still acknowledges them. */
export async function isPathSilent(socket: Socket | undefined, timers: Timers): Promise<boolean> {
  if (withDescriptor(socket, isRetransmitting)) return true
  // A handshake that a dropout has delayed counts as a long round trip, so the kernel may wait for many
  // seconds before its first retransmission.
  const before = progressOf(socket)
  if (before === undefined || before.pendingBytes === 0) return false
  await new Promise<void>((resolve) => void timers.after(acknowledgementMsMax, resolve))
  return progressOf(socket)?.deliveredBytes === before.deliveredBytes
}

export function progressOf(socket: Socket | undefined): TcpProgress | undefined {
  return withDescriptor(socket, tcpProgressOf)
}

/** Returns undefined if the socket has closed, or if the kernel does not support the call. */
function withDescriptor<T>(socket: Socket | undefined, call: (fd: number) => T): T | undefined {
  const fd = socket && descriptorOf(socket)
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
