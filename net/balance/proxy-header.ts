// Reads the PROXY header from a load balancer's connection. The code peeks at the socket until the
// header is complete, and then consumes only the header. The client's own data therefore stays in
// the socket for the relay.

import { reasonOf } from '../../core/base/error.ts'
import { EAGAIN } from '../linux/constants.ts'
import { EPOLLERR, EPOLLET, EPOLLHUP, EPOLLIN, EPOLLRDHUP } from '../linux/sockets/epoll.ts'
import type { SocketCalls } from '../linux/sockets/socket-calls.ts'
import { type ProxiedPair, parseProxyHeader } from './proxy-protocol.ts'
import type { RelayTools } from './relay-tools.ts'

/**
 * The result of reading a PROXY header. A valid header contains no addresses if the load balancer
 * opened the connection for itself, as in a health check.
 */
export type HeaderResult =
  | { readonly type: 'header'; readonly pair: ProxiedPair | undefined }
  | { readonly type: 'invalid'; readonly reason: string }

const endEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR

/**
 * Reads the PROXY header and calls `settle` exactly once. When `settle` is called, the descriptor
 * is still open, but is no longer in the poller.
 */
export function readProxyHeader(
  { calls, poller }: RelayTools,
  { fd, timeoutMs }: { readonly fd: number; readonly timeoutMs: number },
  settle: (result: HeaderResult) => void,
): void {
  // Reading starts only after the poller has handled its current batch of events. Descriptor
  // numbers are reused, so that batch may still contain an end-of-stream event for a closed socket
  // with the same number.
  poller.soon(() => {
    const finish = (result: HeaderResult): void => {
      clearTimeout(timer)
      poller.remove(fd)
      settle(result)
    }
    const onReady = (_fd: number, events: number): void => {
      const result = takeHeader(calls, fd, (events & endEvents) !== 0)
      if (result !== undefined) finish(result)
    }
    if (!poller.add(fd, EPOLLIN | EPOLLRDHUP | EPOLLET, { onReady })) {
      return settle(invalid('the kernel cannot watch any more sockets'))
    }
    const timer = setTimeout(
      () => finish(invalid(`no PROXY header within ${timeoutMs} ms`)),
      timeoutMs,
    )
  })
}

/**
 * Reads the PROXY header from the socket. Returns undefined if the header is incomplete and more
 * bytes can still arrive.
 */
function takeHeader(calls: SocketCalls, fd: number, hasEnded: boolean): HeaderResult | undefined {
  const count = calls.peek(fd)
  if (count === -EAGAIN) return undefined
  if (count > 0) {
    try {
      const { buffer, byteOffset } = calls.bytes(count)
      const header = parseProxyHeader(Buffer.from(buffer, byteOffset, count))
      if (header !== undefined) {
        calls.skip(fd, header.length)
        return { type: 'header', pair: header.pair }
      }
    } catch (error) {
      return invalid(reasonOf(error))
    }
    if (!hasEnded) return undefined
  }
  return invalid('the connection ended before its PROXY header')
}

function invalid(reason: string): HeaderResult {
  return { type: 'invalid', reason }
}
