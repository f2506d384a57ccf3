// Turns a connection to a task into a descriptor, because the web proxy can receive connections
// only as descriptors.
//
//   task on this node       The socket itself is handed over, so its bytes never pass through the ingress.
//   task on another node    One end of a socket pair is handed over. A relay joins the other end with the stream of the
//                           tunnel or of the multiplexer.

import { hasCode } from '../../../core/base/error.ts'
import { SOCK_NONBLOCK } from '../../linux/constants.ts'
import { openSocketPair } from '../../linux/spawn.ts'
import { closeFd } from '../../native/ffi.ts'
import type { Descriptors } from '../descriptors.ts'
import { reset } from '../mesh/mesh.ts'
import { frame } from '../mesh/tunnel-frame.ts'
import { TunnelRelay } from '../mesh/tunnel-relay.ts'
import type { RelayTools } from '../relay-tools.ts'
import { StreamRelay } from '../stream-relay.ts'
import type { Upstream } from '../task-connector.ts'

export interface PairOptions {
  readonly tools: RelayTools
  readonly descriptors: Descriptors
  readonly mayBorrow?: boolean
  readonly nowMs: () => number
  readonly clientAddress: string
  /**
   * Reports that the connection to the remote task has failed. This callback is needed because the
   * socket pair that leads to the web proxy cannot signal a reset.
   */
  readonly onBroken: () => void
}

export interface UpstreamDescriptor {
  /** The web proxy closes this descriptor. */
  readonly fd: number
  /**
   * Call this function only after the descriptor has been sent to the web proxy, because the
   * function may call `onBroken` immediately.
   */
  readonly start?: () => void
  /**
   * Present only if the descriptor belongs to a socket pair. In that case, the relay in the
   * ingress counts the transferred bytes. Call this function when the web proxy has closed its end
   * of the pair.
   */
  readonly release?: (isAborted: boolean) => void
  /** Resets the connection of a socket pair, which calls `onBroken`. */
  readonly abort?: () => void
}

type SocketPair = ReturnType<typeof openSocketPair>

/**
 * Returns a descriptor for a connection to a task, and takes ownership of that connection. If no
 * descriptor is free, closes the connection and returns undefined.
 */
export function descriptorFor(
  upstream: Upstream,
  options: PairOptions,
): UpstreamDescriptor | undefined {
  if (upstream.type === 'socket') return upstream
  try {
    const pair = takePair(options.descriptors, options.mayBorrow === true)
    if (pair !== undefined) return join(upstream, pair, options)
  } catch (error) {
    if (!hasCode(error, 'unavailable')) throw error
  }
  discardUpstream(upstream)
  return undefined
}

/** Closes a connection that was never used. */
export function discardUpstream(upstream: Upstream): void {
  if (upstream.type === 'socket') return closeFd(upstream.fd)
  if (upstream.type === 'stream') return reset(upstream.stream)
  upstream.tunnel.drop(upstream.id)
  upstream.tunnel.send(frame.reset, upstream.id)
}

function join(
  upstream: Exclude<Upstream, { type: 'socket' }>,
  pair: SocketPair,
  { tools, descriptors, nowMs, clientAddress, onBroken }: PairOptions,
): UpstreamDescriptor {
  let isBroken = false
  let isReleased = false
  const plan = {
    tools,
    fd: pair.own,
    isClient: true,
    backend: upstream.backend,
    clientAddress,
    nowMs,
    onClosed: () => descriptors.release(),
    // The socket pair stays open until the web proxy has been notified of the failure. Otherwise
    // the proxy would mistake the failure for an orderly close.
    resetPair: () => {
      if (isReleased) return tools.calls.close(pair.own)
      isBroken = true
      tools.poller.remove(pair.own)
      onBroken()
    },
  }
  const relay =
    upstream.type === 'tunnel'
      ? new TunnelRelay({ ...plan, tunnel: upstream.tunnel, id: upstream.id })
      : new StreamRelay({ ...plan, stream: upstream.stream })
  const release = (isAborted: boolean): void => {
    isReleased = true
    if (isBroken) tools.calls.close(pair.own)
    else if (isAborted) relay.destroy()
  }
  return { fd: pair.other, start: () => relay.start(), release, abort: () => relay.destroy() }
}

/** Opens a socket pair and counts it against the descriptor budget. Returns undefined if the budget is used up. */
function takePair(descriptors: Descriptors, mayBorrow: boolean): SocketPair | undefined {
  if (!descriptors.take(mayBorrow)) return undefined
  try {
    return openSocketPair(SOCK_NONBLOCK)
  } catch (error) {
    descriptors.release()
    throw error
  }
}
