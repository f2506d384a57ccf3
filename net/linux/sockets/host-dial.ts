// Opens TCP connections to host names. Every connection to a name must be opened here, because Node
// abandons each address but the last after 500 ms. One lost SYN, or a longer round trip, then fails a
// connection from an IPv4-only machine to a server that also has an IPv6 address.

import type { LookupAddress } from 'node:dns'
import type { Socket, SocketConstructorOpts } from 'node:net'
import { isIP } from 'node:net'
import { codeOf } from '../../../core/base/system-faults.ts'
import { untilAborted } from '../../base/abort.ts'
import type { Timers } from '../../base/clock.ts'
import { interleaveFamilies, overlapAttempts } from '../../base/overlapping-attempts.ts'
import type { SocketAddress } from './socket-address.ts'
import { dialTcp } from './tcp-socket.ts'

export interface HostDialOptions {
  /** These addresses are tried last, in this order. */
  readonly avoided?: readonly string[]
  readonly clock: Pick<Timers, 'after'>
  /** Ends the attempts. It has no effect on the socket that is returned. */
  readonly signal?: AbortSignal | undefined
  /** The only IP addresses that may be used. By default, the host name is resolved. */
  readonly addresses?: readonly string[] | undefined
  readonly socket?: SocketConstructorOpts
}

/** The errors of an address family that this machine cannot use. They say nothing about the server. */
const unusableCodes = ['ENETUNREACH', 'EADDRNOTAVAIL', 'EAFNOSUPPORT']

/**
 * Returns a connected socket. Throws the system's error, `invalid-argument` for an invalid port, or the
 * signal's reason.
 */
export async function dialHost(
  { host, port }: SocketAddress,
  options: HostDialOptions,
): Promise<Socket> {
  const { clock, signal, avoided = [] } = options
  const all = options.addresses ?? (isIP(host) === 0 ? await resolve(host, signal) : [host])
  const addresses = all.toSorted((a, b) => avoided.indexOf(a) - avoided.indexOf(b))
  const attempt = (address: string, cancelled: AbortSignal): Promise<Socket> =>
    new Promise((resolve, reject) => {
      const socket = dialTcp({ host: address, port }, options.socket)
      cancelled.addEventListener('abort', () => socket.destroy())
      socket.once('error', reject).once('connect', () => resolve(socket.off('error', reject)))
    })
  const discard = (socket: Socket): void => void socket.destroy()
  try {
    return await overlapAttempts(interleaveFamilies(addresses), { clock, signal, attempt, discard })
  } catch (error) {
    if (!(error instanceof AggregateError)) throw error
    throw error.errors.find((each) => !unusableCodes.includes(codeOf(each))) ?? error.errors[0]
  }
}

async function resolve(host: string, signal: AbortSignal | undefined): Promise<readonly string[]> {
  const { default: dns } = await import('node:dns')
  signal?.throwIfAborted()
  // As in Node's own connections, a family is left out if this machine has no address in it.
  const hints = process.platform === 'win32' ? 0 : dns.ADDRCONFIG
  const lookup = new Promise<readonly LookupAddress[]>((resolve, reject) => {
    dns.lookup(host, { all: true, hints }, (error, all) => (error ? reject(error) : resolve(all)))
  })
  const found = await (signal === undefined ? lookup : untilAborted(lookup, signal))
  return found.map(({ address }) => address)
}
