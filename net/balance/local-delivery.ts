// Local delivery is the last hop of a TCP or UDP connection, from this node to one of its
// containers. Packets carry the client's own source address where possible. client-address.ts
// decides whether that is possible.

import { hasCode } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLERR, EPOLLET, EPOLLOUT } from '../linux/sockets/epoll.ts'
import { openUdpSocket } from '../linux/sockets/socket.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import type { LocalBackend, TaskBackend } from './backend.ts'
import type { ClientAddresses, HiddenReason, SourceChoice } from './client-address.ts'
import { tryRelayTools } from './relay-tools.ts'

interface LocalDelivery {
  readonly clients: ClientAddresses
}

interface TaskClient {
  readonly place: LocalBackend
  /** The client's IP address. */
  readonly client: string
}

/** Chooses the task's address and the source address for a client. */
export function deliveryRouteOf(
  { clients }: LocalDelivery,
  { place, client }: TaskClient,
): { readonly target: string; readonly source: SourceChoice } {
  const isIp6 = client.includes(':') && !client.startsWith('::ffff:')
  const target = isIp6 ? (place.address6 ?? place.address) : place.address
  return { target, source: clients.sourceFor(client, target) }
}

/** A connected descriptor, or the reason for a failure. `not-started` means that the kernel sent no SYN. */
type DialResult = number | 'refused' | 'silent' | 'not-started'

/** Opens one TCP connection. Calls `settle` exactly once, and usually before returning. */
export function dialSocket(
  dial: { readonly to: SocketAddress; readonly from?: string; readonly timeoutMs: number },
  settle: (result: DialResult) => void,
): void {
  const tools = tryRelayTools()
  if (tools === undefined) return settle('not-started')
  const { calls, poller } = tools
  const fd = calls.dial(dial.to, dial.from)
  if (fd < 0) return settle('not-started')
  const finish = (state: number): void => {
    if (state === 0) return settle(fd)
    calls.close(fd)
    settle(state === -EAGAIN ? 'silent' : 'refused')
  }
  const firstState = calls.dialState(fd)
  if (firstState !== -EAGAIN) return finish(firstState)
  const stopWaiting = (state: number): void => {
    clearTimeout(timer)
    poller.remove(fd)
    finish(state)
  }
  const onReady = (): void => {
    const state = calls.dialState(fd)
    if (state !== -EAGAIN) stopWaiting(state)
  }
  if (!poller.add(fd, EPOLLOUT | EPOLLERR | EPOLLET, { onReady })) {
    calls.close(fd)
    return settle('refused')
  }
  // The timer checks the socket's state instead of assuming a timeout. On a busy node, the timer
  // can fire before the poller has reported an established connection.
  const timer = setTimeout(() => stopWaiting(calls.dialState(fd)), dial.timeoutMs)
}

/** Opens an unconnected UDP socket for the datagrams of one client. Throws with the errno. */
export function openTaskDescriptor(
  delivery: LocalDelivery,
  to: TaskClient,
): { readonly fd: number; readonly target: string; readonly hidden?: HiddenReason } {
  const { target, source } = deliveryRouteOf(delivery, to)
  if ('from' in source) {
    try {
      return { target, fd: openUdpSocket({ host: source.from, port: 0, isTransparent: true }) }
    } catch (error) {
      if (!hasCode(error, 'unavailable', 'internal')) throw error
    }
  }
  const fd = openUdpSocket({ host: target.includes(':') ? '::' : '0.0.0.0', port: 0 })
  return { target, fd, hidden: 'hidden' in source ? source.hidden : 'unsupported' }
}

/**
 * Counts a connection in which the task sees the node's address instead of the client's address.
 */
export function noteHidden(backend: TaskBackend, reason: HiddenReason | undefined): void {
  if (reason === undefined) return
  backend.hidden.set(reason, (backend.hidden.get(reason) ?? 0) + 1)
}
