// Dialing a task by system calls. To one of this node the connection mostly stands before the call returns; one of another
// node is asked for on the tunnel.
//
//   dial --> connected                    the descriptor
//       \--> refused                      the task does not listen: try another
//        \-> unclear                      no answer, or no socket to be had: Node's way (local-delivery.ts)
//                                         tries the node's own address too, and says what it is

import { EAGAIN } from '../linux/constants.ts'
import { EPOLLERR, EPOLLET, EPOLLOUT } from '../linux/sockets/epoll.ts'
import type { LocalBackend, RemoteBackend } from './backend.ts'
import type { HiddenReason } from './client-address.ts'
import type { RelayTools } from './fast-relay.ts'
import { answerMs, deliveryRouteOf, type LocalDelivery } from './local-delivery.ts'
import type { ClientAddress } from './mesh/mesh-target.ts'
import type { IngressTunnel } from './mesh/tunnel.ts'
import { frame } from './mesh/tunnel-frame.ts'

export type Dialed =
  | { readonly type: 'connected'; readonly fd: number; readonly hidden: HiddenReason | undefined }
  | { readonly type: 'refused' | 'unclear' }

/** `settle` is called once, perhaps before this returns. */
export function dialTask(
  { tools, delivery }: { readonly tools: RelayTools; readonly delivery: LocalDelivery },
  to: { readonly place: LocalBackend; readonly client: string },
  settle: (dialed: Dialed) => void,
): void {
  const { calls, poller } = tools
  const { target, source } = deliveryRouteOf(delivery, to)
  const fd = calls.dial(
    { host: target, port: to.place.port },
    'from' in source ? source.from : undefined,
  )
  // What is missing here may not be missing there.
  if (fd < 0) return settle({ type: 'unclear' })
  const connected = (): void => {
    settle({ type: 'connected', fd, hidden: 'hidden' in source ? source.hidden : undefined })
  }
  const fail = (type: 'refused' | 'unclear'): void => {
    calls.close(fd)
    settle({ type })
  }
  const state = calls.dialState(fd)
  if (state === 0) return connected()
  if (state !== -EAGAIN) return fail('refused')
  const onReady = (): void => {
    const now = calls.dialState(fd)
    if (now === -EAGAIN) return
    clearTimeout(late)
    poller.remove(fd)
    if (now === 0) connected()
    else fail('refused')
  }
  if (!poller.add(fd, EPOLLOUT | EPOLLERR | EPOLLET, { onReady })) return fail('refused')
  const late = setTimeout(() => {
    poller.forget(fd)
    fail('unclear')
  }, answerMs)
}

/** `opened`: the stream is the caller's to use or to drop. `unclear`: the tunnel is lost, which says nothing of the task. */
export type DialedRemote =
  | { readonly type: 'opened'; readonly id: number }
  | { readonly type: 'refused' | 'unclear' }

/** Asks the task's node for it, on a tunnel that stands. `settle` is called once. */
export function dialRemoteTask(
  tunnel: IngressTunnel,
  to: { readonly place: RemoteBackend; readonly client: ClientAddress; readonly timeoutMs: number },
  settle: (dialed: DialedRemote) => void,
): void {
  const { place, client, timeoutMs } = to
  const end = (dialed: DialedRemote): void => {
    clearTimeout(late)
    settle(dialed)
  }
  const late = setTimeout(() => {
    tunnel.send(frame.reset, id)
    tunnel.drop(id)
    end({ type: 'refused' })
  }, timeoutMs)
  const id = tunnel.open(
    { taskId: place.taskId, port: place.port, client },
    {
      onFrame: (type) => {
        if (type === frame.opened) return end({ type: 'opened', id })
        tunnel.drop(id)
        end({ type: 'refused' })
      },
      onLost: () => end({ type: 'unclear' }),
    },
  )
}
