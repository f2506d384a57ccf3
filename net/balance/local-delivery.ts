// Local delivery, the last hop: from this node to a container on it, by TCP or UDP, and from the client's own
// address where that can be (client-address.ts says when).
//
// A return route that exists on paper may still be missing: a container with routes of its own, an
// engine that gives internal networks no gateway. So a connection from the client's address that
// gets no answer at all, not even a refusal, is tried again from the node's.

import type { Socket, SocketConstructorOpts } from 'node:net'
import { hasCode } from '../../core/base/error.ts'
import { openTcpSocket, openUdpSocket } from '../linux/sockets/socket.ts'
import { openSocket } from '../linux/sockets/tcp-socket.ts'
import { closeFd } from '../native/ffi.ts'
import type { LocalBackend, TaskBackend } from './backend.ts'
import type { ClientAddresses, HiddenReason, SourceChoice } from './client-address.ts'
import type { BalanceClock } from './published-port.ts'

/** A container on the same machine answers within a millisecond, or has a full queue. */
export const answerMs = 500

export interface LocalDelivery {
  readonly clients: ClientAddresses
  readonly clock: BalanceClock
}

interface TaskClient {
  readonly place: LocalBackend
  /** Undefined where nobody knows it. */
  readonly client: string | undefined
}

/** Which address of the task is asked for this client, and from where. */
export function deliveryRouteOf(
  { clients }: LocalDelivery,
  { place, client = '' }: TaskClient,
): DeliveryRoute {
  const isIp6 = client.includes(':') && !client.startsWith('::ffff:')
  const target = isIp6 ? (place.address6 ?? place.address) : place.address
  return { target, source: clients.sourceFor(client, target) }
}

interface DeliveryRoute {
  readonly target: string
  readonly source: SourceChoice
}

/** Connected within the time; undefined when it was refused or took too long. */
export async function connectTask(
  delivery: LocalDelivery,
  to: TaskClient & { readonly timeoutMs: number },
): Promise<{ readonly socket: Socket; readonly hidden?: HiddenReason } | undefined> {
  const { target, source } = deliveryRouteOf(delivery, to)
  const { port } = to.place
  const { timeoutMs } = to
  const plain = async (ms: number): Promise<Socket | 'refused' | 'silent'> =>
    await connected(delivery, openSocket({ allowHalfOpen: true }), { target, port, timeoutMs: ms })
  if ('hidden' in source) {
    const socket = await plain(timeoutMs)
    return typeof socket === 'string' ? undefined : { socket, hidden: source.hidden }
  }
  const own = openFrom(source.from)
  if (own === undefined) {
    const socket = await plain(timeoutMs)
    return typeof socket === 'string' ? undefined : { socket, hidden: 'unsupported' }
  }
  const firstMs = Math.min(answerMs, timeoutMs)
  const first = await connected(delivery, own, { target, port, timeoutMs: firstMs })
  if (typeof first !== 'string') return { socket: first }
  if (first === 'refused') return undefined
  const second = await plain(Math.max(1, timeoutMs - firstMs))
  if (typeof second === 'string') return undefined
  delivery.clients.noteNoReturnRoute(target)
  return { socket: second, hidden: 'no-way-back' }
}

/** A socket of Node's for a descriptor that is not to be read yet. It is closed if that fails. */
export function adoptSocket(fd: number): Socket {
  // net's own option for that is not in its types.
  const options: SocketConstructorOpts & { readonly manualStart: boolean } = {
    fd,
    allowHalfOpen: true,
    manualStart: true,
  }
  try {
    return openSocket(options)
  } catch (error) {
    closeFd(fd)
    throw error
  }
}

/** A socket that will connect from the address; undefined where the kernel refuses it. */
function openFrom(from: string): Socket | undefined {
  try {
    const version = from.includes(':') ? 6 : 4
    return adoptSocket(
      openTcpSocket({ version, isTransparent: true, from: { host: from, port: 0 } }),
    )
  } catch (error) {
    if (hasCode(error, 'unavailable', 'internal')) return undefined
    throw error
  }
}

async function connected(
  { clock }: LocalDelivery,
  socket: Socket,
  to: { readonly target: string; readonly port: number; readonly timeoutMs: number },
): Promise<Socket | 'refused' | 'silent'> {
  const settled = new AbortController()
  const outcome = new Promise<Socket | 'refused' | 'silent'>((resolve) => {
    socket.once('connect', () => resolve(socket))
    socket.on('error', () => resolve('refused'))
    clock.sleep(to.timeoutMs, settled.signal).then(
      () => resolve('silent'),
      () => undefined,
    )
  })
  socket.setNoDelay(true)
  socket.connect({ host: to.target, port: to.port })
  const result = await outcome
  settled.abort()
  if (typeof result === 'string') socket.destroy()
  return result
}

interface TaskRoute {
  readonly target: string
  readonly hidden?: HiddenReason
}

/** A UDP descriptor for the datagrams of one client, not connected yet. Throws with the errno. */
export function openTaskDescriptor(
  delivery: LocalDelivery,
  to: TaskClient,
): TaskRoute & { readonly fd: number } {
  const { fd, ...route } = openAsClient(delivery, to)
  const host = route.target.includes(':') ? '::' : '0.0.0.0'
  return { ...route, fd: fd ?? openUdpSocket({ host, port: 0 }) }
}

/** A descriptor that sends under the client's address; none, and why, where that cannot be. */
function openAsClient(
  delivery: LocalDelivery,
  to: TaskClient,
): TaskRoute & { readonly fd?: number } {
  const { target, source } = deliveryRouteOf(delivery, to)
  if ('hidden' in source) return { target, hidden: source.hidden }
  try {
    return { target, fd: openUdpSocket({ host: source.from, port: 0, isTransparent: true }) }
  } catch (error) {
    if (!hasCode(error, 'unavailable', 'internal')) throw error
    return { target, hidden: 'unsupported' }
  }
}

/** Counts a connection whose task does not see its client's address. */
export function noteHidden(backend: TaskBackend, reason: HiddenReason | undefined): void {
  if (reason === undefined) return
  backend.hidden.set(reason, (backend.hidden.get(reason) ?? 0) + 1)
}
