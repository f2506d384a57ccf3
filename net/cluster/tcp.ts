// TCP as the cluster uses it: dialing with a deadline, and how sockets between nodes are set.

import type { Socket } from 'node:net'
import { CodedError, shortReasonOf } from '../../core/base/error.ts'
import type { Timers } from '../base/clock.ts'
import { descriptorOf, roundTripMsOf, setTcpOptions } from '../linux/sockets/socket.ts'
import { dialTcp } from '../linux/sockets/tcp-socket.ts'

/** Where a node listens. */
export interface Address {
  readonly host: string
  readonly port: number
}

/** "host:port", with brackets around IPv6. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

/** For the TCP handshake alone. */
const connectTimeoutMs = 3_000
const keepAliveMs = 10_000
/** As long as peers wait for a sign of life. */
const userTimeoutMs = 12_000
/** What waits in the kernel cannot be overtaken by a heartbeat: on a slow network it must be little. */
const unsentBytesMax = 64 * 1024

/**
 * A connected socket, set for our use. Rejects with unavailable (the address and the reason in the
 * text), timeout, or invalid-argument for a port that is none.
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
    const abort = (): void => fail(refused(address, 'given up'))
    const cancel = timers.after(connectTimeoutMs, () => {
      const text = `${formatAddress(address)} does not answer within ${connectTimeoutMs / 1_000} s`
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

/** Small messages leave at once; a peer that is gone is noticed by the kernel too. */
export function tune(socket: Socket): void {
  socket.setNoDelay(true)
  socket.setKeepAlive(true, keepAliveMs)
  const fd = descriptorOf(socket)
  if (fd === undefined) return
  try {
    setTcpOptions(fd, { userTimeoutMs, unsentBytesMax })
  } catch (error) {
    // Another kernel, or a socket that has just ended: it works without.
    if (!(error instanceof CodedError)) throw error
  }
}

/** The round trip as the kernel measures it; 0 where it cannot be had. */
export function roundTripMs(socket: Socket): number {
  const fd = descriptorOf(socket)
  if (fd === undefined) return 0
  try {
    return roundTripMsOf(fd)
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return 0
  }
}

function refused(address: Address, why: string): CodedError {
  return new CodedError('unavailable', `cannot connect to ${formatAddress(address)}: ${why}`)
}
