// A connection to a task for the web thread, which can only take a descriptor.
//
//   task of this node       the connection itself: its bytes never pass the main thread
//   task of another node    one end of a socket pair; a relay joins the other with the tunnel, or with a stream of
//                           the multiplexer where no tunnel stands

import type { Duplex } from 'node:stream'
import { hasCode } from '../../core/base/error.ts'
import { SOCK_NONBLOCK } from '../linux/constants.ts'
import { copyDescriptor, takeDescriptor } from '../linux/sockets/socket.ts'
import { isTcp } from '../linux/sockets/tcp-socket.ts'
import { openSocketPair } from '../linux/spawn.ts'
import { closeFd } from '../native/ffi.ts'
import {
  type ClientFlow,
  noteFailure,
  noteSuccess,
  type RemoteBackend,
  type TaskBackend,
} from './backend.ts'
import type { Descriptors } from './descriptors.ts'
import type { RelayTools } from './fast-relay.ts'
import { adoptSocket, noteHidden } from './local-delivery.ts'
import { reset } from './mesh/mesh.ts'
import { frame } from './mesh/tunnel-frame.ts'
import { TunnelRelay } from './mesh/tunnel-relay.ts'
import { relayStreams } from './stream-relay.ts'
import type { ConnectorOptions, TaskConnector } from './task-connector.ts'
import { dialRemoteTask, dialTask } from './task-dial.ts'
import type { DialReport } from './web/web-messages.ts'

export interface UpstreamDial extends Pick<DialReport, 'client' | 'avoided'> {
  readonly connector: TaskConnector
  readonly tools: RelayTools
  readonly options: ConnectorOptions & { readonly descriptors: Descriptors }
  /** Aborted when the client is gone; asked for only where it has to wait. */
  readonly signal: () => AbortSignal
  /** Called once, perhaps at once; undefined: no task has answered in time. */
  readonly settle: (dialed: DialedUpstream | undefined) => void
  /** Later: the far side of the socket pair has broken. */
  readonly onBroken: () => void
}

export interface DialedUpstream {
  /** Still counted as connecting. */
  readonly backend: TaskBackend
  readonly fd: number
  /** Of a socket pair: to be called when the web thread has closed its end. The relay counts the bytes. */
  readonly release?: (isAborted: boolean) => void
  /** It goes by a stream of the multiplexer, which costs several times what the tunnel does. */
  readonly isStream?: true
}

export function dialUpstream(dial: UpstreamDial): void {
  const { connector, tools, options, client, avoided } = dial
  const backend = connector.pick(new Set(), { from: client, avoided })
  if (backend === undefined) return search(dial, undefined)
  const { place } = backend
  if (!('address' in place)) return dialByTunnel(dial, backend, place)
  backend.connecting += 1
  dialTask({ tools, delivery: options }, { place, client: client.address }, (dialed) => {
    if (dialed.type !== 'connected') return giveUp(dial, backend, dialed.type === 'refused')
    noteHidden(backend, dialed.hidden)
    noteSuccess(backend)
    dial.settle({ backend, fd: dialed.fd })
  })
}

function dialByTunnel(dial: UpstreamDial, backend: TaskBackend, place: RemoteBackend): void {
  const { connector, tools, options, client } = dial
  const tunnel = options.mesh.lineTo?.(place.nodeId)
  if (tunnel?.isUsable !== true) return search(dial, backend)
  backend.connecting += 1
  dialRemoteTask(tunnel, { place, client, timeoutMs: connector.connectTimeoutMs }, (dialed) => {
    if (dialed.type !== 'opened') return giveUp(dial, backend, dialed.type === 'refused')
    const { id } = dialed
    const pair = takePair(options.descriptors)
    if (pair === undefined) {
      tunnel.send(frame.reset, id)
      tunnel.drop(id)
      return fail(dial, backend)
    }
    let isBroken = false
    let isReleased = false
    const relay = new TunnelRelay({
      tools,
      tunnel,
      id,
      fd: pair.own,
      isClient: true,
      backend,
      clientAddress: client.address,
      nowMs: options.clock.nowMs,
      onClosed: () => options.descriptors.giveBack(),
      // Closed now, it would look like a good end.
      resetPair: () => {
        if (isReleased) return tools.calls.close(pair.own)
        isBroken = true
        tools.poller.remove(pair.own)
        dial.onBroken()
      },
    })
    const release = (isAborted: boolean): void => {
      isReleased = true
      if (isBroken) tools.calls.close(pair.own)
      else if (isAborted) relay.destroy()
    }
    noteSuccess(backend)
    dial.settle({ backend, fd: pair.other, release })
    relay.start()
  })
}

/** One that is silent may answer the node's own address: the search tries both. */
function giveUp(dial: UpstreamDial, backend: TaskBackend, isRefused: boolean): void {
  backend.connecting -= 1
  if (isRefused) noteFailure(backend, dial.options.clock.nowMs())
  search(dial, isRefused ? undefined : backend)
}

function fail(dial: UpstreamDial, backend: TaskBackend): void {
  backend.connecting -= 1
  dial.settle(undefined)
}

function search(dial: UpstreamDial, first: TaskBackend | undefined): void {
  const { connector, client: from, avoided } = dial
  const signal = dial.signal()
  // Node's sockets live by promises, which a turn of the fast path does not run.
  setImmediate(async () => {
    const found = await connector.find({ from, first, avoided, signal })
    if (found === undefined) return dial.settle(undefined)
    const { backend, upstream } = found
    let dialed: DialedUpstream | undefined
    try {
      dialed = isTcp(upstream)
        ? { backend, fd: takeDescriptor(upstream) }
        : joinByPair(dial, backend, upstream)
    } catch (error) {
      if (!hasCode(error, 'unavailable')) throw error
    }
    if (dialed !== undefined) return dial.settle(dialed)
    reset(upstream)
    fail(dial, backend)
  })
}

/** Throws unavailable. */
function joinByPair(
  { options, onBroken }: UpstreamDial,
  backend: TaskBackend,
  upstream: Duplex,
): DialedUpstream | undefined {
  const pair = takePair(options.descriptors)
  if (pair === undefined) return undefined
  let flow: ClientFlow | undefined
  let isReleased = false
  // Node closes its descriptor when the stream breaks; by ours the pair stays open until that was said.
  const release = (isAborted: boolean): void => {
    isReleased = true
    if (isAborted) flow?.destroy()
    closeFd(pair.own)
    options.descriptors.giveBack()
  }
  try {
    const client = adoptSocket(copyDescriptor(pair.own))
    flow = relayStreams({ client, backend, upstream }, options.clock)
    client.once('close', () => {
      if (!isReleased && !client.writableFinished) onBroken()
    })
    return { backend, fd: pair.other, release, isStream: true }
  } catch (error) {
    closeFd(pair.other)
    release(true)
    throw error
  }
}

/** With a place among the descriptors; undefined where there is none. */
function takePair(descriptors: Descriptors): ReturnType<typeof openSocketPair> | undefined {
  if (!descriptors.take()) return undefined
  try {
    return openSocketPair(SOCK_NONBLOCK)
  } catch (error) {
    descriptors.giveBack()
    if (hasCode(error, 'unavailable')) return undefined
    throw error
  }
}
