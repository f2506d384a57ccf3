// The task connector owns the backends of one TCP port, or of one upstream that serves host names.
// `connect` is the only code that chooses a backend, dials it and retries. As long as no backend
// answers, `connect` holds the client. This means that the client's connection stays open and
// waits.
//
//   connect --> pick --> task on this node       a socket, from the client's address if possible, else from the node's
//                ^  |--> task on another node    a stream of the tunnel, or of the multiplexer if there is no tunnel
//                |  '--> no backend is left      hold the client; give up 10 s after it arrived
//                '------ refused or timed out
//
// Nothing is read from the client before a backend has answered, so a failed attempt loses no data.
// The first attempt is synchronous, and a task on this node usually answers before `connect`
// returns.

import type { Duplex } from 'node:stream'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import type { SocketAddress } from '../linux/sockets/socket-address.ts'
import {
  BackendPool,
  type ClientFlow,
  type LocalBackend,
  noteBreak,
  noteFailure,
  noteSuccess,
  type RemoteBackend,
  type TaskBackend,
} from './backend.ts'
import type { HiddenReason } from './client-address.ts'
import { deliveryRouteOf, dialSocket, noteHidden } from './local-delivery.ts'
import { type ClientAddress, readClient } from './mesh/mesh-target.ts'
import type { IngressTunnel } from './mesh/tunnel.ts'
import { frame } from './mesh/tunnel-frame.ts'
import { TunnelRelay } from './mesh/tunnel-relay.ts'
import type { PortOptions } from './published-port.ts'
import { relayTools } from './relay-tools.ts'
import { StreamRelay } from './stream-relay.ts'

/**
 * The interval at which the failed backends are retried for a waiting client. Retrying helps
 * because a backend that has failed might start listening soon.
 */
const retryMs = 250
/**
 * The timeout for connecting to a container on this node. Such a container answers within a
 * millisecond, unless its accept queue is full.
 */
const answerMs = 500
/**
 * The number of attempts to connect to a task with the client's address as the source. A timeout
 * can mean that the task's replies are not routed back to this node. A second attempt is made
 * because a timeout can also mean that just one SYN was dropped.
 */
const clientAddressTries = 2
/**
 * An explicit abort reason. Without this value, each abort of a waiting client would create an
 * error with a stack trace.
 */
const woken = 'woken'
const noBackends: ReadonlySet<TaskBackend> = new Set()

export type ConnectorOptions = Pick<PortOptions, 'clock' | 'limits' | 'mesh' | 'clients'>

export interface ConnectRequest {
  readonly client: ClientAddress
  /** A task to avoid. It is chosen only if no other task is available. */
  readonly avoided?: TaskId | undefined
  /** The task to try first, even if it is `avoided`. If it does not answer, another task is chosen. */
  readonly wanted?: TaskId | undefined
  /**
   * If set, only this backend is dialed, and only once. The node that accepted the client is
   * responsible for choosing a backend and for retrying.
   */
  readonly only?: TaskBackend
  /** True if the port has counted the client, so that the port's limit also bounds the waiting. */
  readonly isAdmitted?: true
}

/** An established connection to a task. */
export type Upstream = { readonly backend: TaskBackend } & (
  | { readonly type: 'socket'; readonly fd: number }
  | { readonly type: 'tunnel'; readonly tunnel: IngressTunnel; readonly id: number }
  | { readonly type: 'stream'; readonly stream: Duplex }
)

type Settle = (upstream: Upstream | undefined) => void

export interface PendingConnect {
  /**
   * Stops waiting for a backend and stops retrying. If an attempt is already in progress and
   * succeeds, `settle` still receives its connection.
   */
  readonly cancel: () => void
}

/** The state of one call of `connect`. */
class Search implements PendingConnect {
  readonly request: ConnectRequest
  readonly settle: Settle
  readonly giveUpAtMs: number
  /** The backends that have failed since the client last waited for a retry. */
  failed: Set<TaskBackend> | undefined
  /** Present while the client is waiting for a backend. */
  hold: AbortController | undefined
  /**
   * If true, further attempts use the multiplexer instead of a tunnel. It is set after an attempt
   * through a tunnel has timed out, because it takes some seconds to detect that a tunnel is dead.
   */
  avoidsTunnels = false
  hasLostTunnel = false
  isCanceled = false

  constructor(request: ConnectRequest, settle: Settle, giveUpAtMs: number) {
    this.request = request
    this.settle = settle
    this.giveUpAtMs = giveUpAtMs
  }

  cancel(): void {
    this.isCanceled = true
    // The abort is deferred because it resolves a promise, and promises make no progress in a
    // callback of the poller.
    if (this.hold !== undefined) setImmediate(() => this.hold?.abort(woken))
  }
}

/**
 * A connection attempt that uses the node's own address as the source, so the task does not see the
 * client's address.
 */
interface HiddenDial {
  readonly to: SocketAddress
  readonly timeoutMs: number
  readonly reason: HiddenReason
  /**
   * Set if the task did not answer an earlier attempt that used the client's address as the source.
   * If the task answers the current attempt, this shows that packets from the task to the client's
   * address are not routed back to this node.
   */
  readonly isAfterSilence?: true
}

export class TaskConnector {
  readonly pool: BackendPool
  /** Undefined means that the defaults apply. */
  policy: IngressPolicy | undefined
  readonly #options: ConnectorOptions
  /**
   * Each waiting client has its own AbortController, because the cost of a shared signal grows
   * quadratically with the number of its listeners.
   */
  readonly #held = new Set<AbortController>()
  #isClosed = false

  constructor(options: ConnectorOptions) {
    this.#options = options
    this.pool = new BackendPool(options.mesh.silentNodes)
  }

  /** The number of clients that are waiting for a backend. */
  get held(): number {
    return this.#held.size
  }

  /**
   * Connects to a task and calls `settle` exactly once, either before this method returns or in a
   * callback of the poller. `settle` receives undefined if no task answered in time. Otherwise
   * `settle` receives the connection and takes ownership of it. Before `settle` returns, it must
   * either close the connection or add the connection to the backend's `flows`.
   */
  connect(request: ConnectRequest, settle: Settle): PendingConnect {
    const { clock, limits } = this.#options
    const nowMs = clock.nowMs()
    const search = new Search(request, settle, nowMs + limits.holdMs)
    const first = request.wanted === undefined ? request.only : this.pool.find(request.wanted)
    if (first === undefined) this.#tryNext(search, nowMs)
    else this.#dial(search, first)
    return search
  }

  /**
   * Relays a multiplexer stream from another node to a task on this node, and calls `onConnected` when the task has
   * answered. Rejects with `unavailable`, without having read from the stream, if the task does not answer.
   */
  async carry(
    backend: TaskBackend,
    request: {
      readonly from: ClientAddress
      readonly client: Duplex
      readonly onConnected: () => void
    },
  ): Promise<void> {
    const { from, client, onConnected } = request
    const { clock } = this.#options
    const join = (upstream: Upstream | undefined): void => {
      if (upstream === undefined) {
        const text = `task ${backend.place.taskId} does not respond on port ${backend.place.port}`
        throw new CodedError('unavailable', text)
      }
      assert(upstream.type === 'socket', 'a carried client goes to a task on this node')
      onConnected()
      const relay = new StreamRelay({
        tools: relayTools(),
        stream: client,
        fd: upstream.fd,
        isClient: false,
        backend,
        clientAddress: from.address,
        nowMs: clock.nowMs,
        onClosed: this.#untrack,
      })
      backend.flows.add(relay)
      relay.start()
    }
    await new Promise<void>((resolve, reject) => {
      this.connect({ client: from, only: backend }, (upstream) => {
        // This code may run in a callback of the poller. After such a callback, Node does not run
        // the `nextTick` callbacks that streams have queued. Calling `setImmediate` makes Node run
        // the queued callbacks.
        try {
          join(upstream)
          setImmediate(resolve)
        } catch (error) {
          setImmediate(reject, error)
        }
      })
    })
  }

  /** Like `carry`, for a stream of a tunnel. The other node receives the outcome as a frame. */
  carryStream(
    backend: TaskBackend,
    stream: { readonly tunnel: IngressTunnel; readonly id: number; readonly from: ClientAddress },
  ): void {
    const { tunnel, id, from } = stream
    const tools = relayTools()
    let isWanted = true
    const abandon = (): void => {
      isWanted = false
    }
    // The other node sends no data before it learns whether the task has accepted the connection.
    // Any earlier frame therefore means that the client has disconnected.
    tunnel.use(id, { onFrame: abandon, onLost: abandon })
    this.connect({ client: from, only: backend }, (upstream) => {
      if (upstream === undefined) {
        if (isWanted) tunnel.send(frame.refused, id)
        return tunnel.drop(id)
      }
      assert(upstream.type === 'socket', 'a carried client goes to a task on this node')
      if (!isWanted) {
        tools.calls.reset(upstream.fd)
        return tunnel.drop(id)
      }
      backend.carriedCount += 1
      const relay = new TunnelRelay({
        tools,
        tunnel,
        id,
        fd: upstream.fd,
        isClient: false,
        backend,
        clientAddress: from.address,
        nowMs: this.#options.clock.nowMs,
        onClosed: this.#untrack,
      })
      backend.flows.add(relay)
      tunnel.send(frame.opened, id)
      relay.start()
    })
  }

  readonly #untrack = (relay: ClientFlow & { readonly backend: TaskBackend }): void => {
    relay.backend.flows.delete(relay)
    this.pool.sweep()
  }

  /** Resets the connections that have been idle for too long, or that wait for a lost task. */
  expire(nowMs: number): void {
    this.#resetLost()
    const idleMs = this.policy?.idleTimeoutMs ?? this.#options.limits.tcpIdleMs
    for (const backend of this.pool.all()) {
      for (const flow of [...backend.flows]) {
        if (nowMs - flow.activeAtMs() < idleMs) continue
        // If the client of an idle connection is still waiting for a response, the connection
        // counts as a failure of the task. Otherwise a task that never responds would have the
        // fewest connections and be chosen first.
        if (flow.isAwaited()) noteBreak(backend, nowMs)
        flow.destroy()
      }
    }
  }

  /**
   * A connection to a silent node waits for the end of the dropout. That is pointless once its task
   * has been replaced, because the client could connect to the replacement.
   */
  #resetLost(): void {
    const replaced = this.pool.all().filter(({ isReplaced }) => isReplaced)
    const byNode = Map.groupBy(replaced, ({ place }) =>
      'nodeId' in place ? place.nodeId : undefined,
    )
    for (const [nodeId, backends] of byNode) {
      if (nodeId === undefined) continue
      void this.#options.mesh.responds?.(nodeId).then((responds) => {
        const lost = backends.filter(({ isReplaced }) => isReplaced && !responds)
        for (const flow of lost.flatMap(({ flows }) => [...flows])) flow.destroy()
      })
    }
  }

  /** Lets the waiting clients try again. Call this after every change to the pool. */
  wake(): void {
    for (const hold of this.#held) hold.abort(woken)
  }

  /** After this call, clients no longer wait for a backend. Established connections continue. */
  close(): void {
    this.#isClosed = true
    this.wake()
  }

  // Choosing and retrying

  #tryNext(search: Search, nowMs: number): void {
    if (search.isCanceled) return search.settle(undefined)
    const backend = this.#pick(search, nowMs)
    if (backend === undefined) this.#hold(search, nowMs)
    else this.#dial(search, backend)
  }

  #pick(search: Search, nowMs: number): TaskBackend | undefined {
    const { pool } = this
    const { client, avoided } = search.request
    const failed = search.failed ?? noBackends
    if (avoided === undefined) return pool.pick(nowMs, failed, client.address)
    const unwanted = new Set([
      ...failed,
      ...pool.all().filter(({ place }) => place.taskId === avoided),
    ])
    return pool.pick(nowMs, unwanted, client.address) ?? pool.pick(nowMs, failed, client.address)
  }

  #hold(search: Search, nowMs: number): void {
    const { clock, limits } = this.#options
    const leftMs = this.policy?.isFailingFast === true ? 0 : search.giveUpAtMs - nowMs
    const isFull =
      search.request.isAdmitted !== true && this.#held.size >= limits.connectionsPerPortMax
    if (leftMs <= 0 || this.#isClosed || isFull) return search.settle(undefined)
    // If there is no backend at all, periodic retries are useless. The client then waits until the
    // backend pool changes or the client's timeout expires.
    const waitMs = search.failed === undefined ? leftMs : Math.min(leftMs, retryMs)
    const hold = new AbortController()
    const resume = (): void => {
      this.#held.delete(hold)
      search.hold = undefined
      search.failed = undefined
      this.#tryNext(search, clock.nowMs())
    }
    this.#held.add(hold)
    search.hold = hold
    clock.sleep(waitMs, hold.signal).then(resume, resume)
  }

  /** Starts an attempt, which ends in exactly one call of `#endAttempt`. */
  #dial(search: Search, backend: TaskBackend): void {
    const { place } = backend
    backend.connecting += 1
    if ('address' in place) return this.#dialLocal(search, backend, place, clientAddressTries)
    this.#dialRemote(search, backend, place)
  }

  /**
   * A client waits briefly for a tunnel, because a stream of the multiplexer passes through both
   * agents, and ends when either of them restarts. The wait counts towards the attempt's timeout.
   */
  #dialRemote(search: Search, backend: TaskBackend, place: RemoteBackend, waitedMs?: number): void {
    const { mesh, clock } = this.#options
    const tunnel = mesh.tunnelTo?.(place.nodeId)
    const { address, port } = search.request.client
    // A PROXY header can name an impossible source address such as 0.0.0.0. The other node would
    // close the whole tunnel if it received such an address, so the address is checked here.
    if (readClient(address, port) !== undefined && !search.avoidsTunnels) {
      if (tunnel?.isUsable === true) return this.#dialTunnel(search, backend, place, tunnel)
      const beganMs = clock.nowMs()
      const resume = (): void => {
        const nowMs = clock.nowMs()
        this.#dialRemote(search, backend, place, nowMs - beganMs)
      }
      const mayWait = tunnel === undefined && waitedMs === undefined
      if (mayWait && mesh.awaitTunnel?.(place.nodeId, this.#connectTimeoutMs / 2, resume)) return
    }
    const timeoutMs = this.#connectTimeoutMs - Math.min(waitedMs ?? 0, this.#connectTimeoutMs / 2)
    this.#dialMultiplexer(search, backend, place, timeoutMs)
  }

  #succeed(search: Search, upstream: Upstream): void {
    noteSuccess(upstream.backend)
    // The connection attempt stays counted until `settle` has registered the new connection.
    // Otherwise the backend would briefly appear to be unused.
    search.settle(upstream)
    this.#endAttempt(upstream.backend)
  }

  #fail(search: Search, backend: TaskBackend): void {
    const nowMs = this.#options.clock.nowMs()
    noteFailure(backend, nowMs)
    this.#endAttempt(backend)
    if (search.request.only !== undefined) return search.settle(undefined)
    search.failed ??= new Set()
    search.failed.add(backend)
    this.#tryNext(search, nowMs)
  }

  #endAttempt(backend: TaskBackend): void {
    backend.connecting -= 1
    if (!backend.isChosen) this.pool.sweep()
  }

  // Dialing

  get #connectTimeoutMs(): number {
    return this.policy?.connectTimeoutMs ?? this.#options.limits.connectTimeoutMs
  }

  /**
   * Connects to a task on this node, with the client's address as the source if possible. The
   * task's replies to that address might not reach this node, for example if the container has its
   * own routes. Therefore, if the task does not answer, another attempt uses the node's address as
   * the source.
   */
  #dialLocal(search: Search, backend: TaskBackend, place: LocalBackend, tries: number): void {
    const client = search.request.client.address
    const { target, source } = deliveryRouteOf(this.#options, { place, client })
    const to = { host: target, port: place.port }
    const timeoutMs = this.#connectTimeoutMs
    if ('hidden' in source) {
      return this.#dialHidden(search, backend, { to, timeoutMs, reason: source.hidden })
    }
    const tryMs = Math.min(answerMs, timeoutMs)
    dialSocket({ to, from: source.from, timeoutMs: tryMs }, (result) => {
      if (typeof result === 'number') this.#succeed(search, { type: 'socket', backend, fd: result })
      else if (result === 'refused') this.#fail(search, backend)
      else if (result === 'not-started') {
        this.#dialHidden(search, backend, { to, timeoutMs, reason: 'unsupported' })
      } else if (tries > 1) this.#dialLocal(search, backend, place, tries - 1)
      else {
        this.#dialHidden(search, backend, {
          to,
          timeoutMs: Math.max(1, timeoutMs - tryMs),
          reason: 'no-way-back',
          isAfterSilence: true,
        })
      }
    })
  }

  #dialHidden(search: Search, backend: TaskBackend, dial: HiddenDial): void {
    dialSocket(dial, (result) => {
      if (typeof result !== 'number') return this.#fail(search, backend)
      if (dial.isAfterSilence === true) this.#options.clients.noteNoReturnRoute(dial.to.host)
      noteHidden(backend, dial.reason)
      this.#succeed(search, { type: 'socket', backend, fd: result })
    })
  }

  #dialTunnel(
    search: Search,
    backend: TaskBackend,
    place: RemoteBackend,
    tunnel: IngressTunnel,
  ): void {
    const timer = setTimeout(() => {
      // The stream is unregistered before the reset frame is sent, because sending can make the
      // tunnel fail. A registered stream would then get `onLost`, which would start a second retry
      // in addition to the one below.
      tunnel.drop(id)
      tunnel.send(frame.reset, id)
      // The backend can still be chosen again for this client, because the timeout may be the fault
      // of the tunnel.
      const nowMs = this.#options.clock.nowMs()
      search.avoidsTunnels = true
      this.#options.mesh.silentNodes?.add(place.nodeId)
      noteFailure(backend, nowMs)
      this.#endAttempt(backend)
      this.#tryNext(search, nowMs)
    }, this.#connectTimeoutMs)
    const id = tunnel.open(
      { taskId: place.taskId, port: place.port, client: search.request.client },
      {
        onFrame: (type) => {
          clearTimeout(timer)
          if (type === frame.opened) {
            return this.#succeed(search, { type: 'tunnel', backend, tunnel, id })
          }
          tunnel.drop(id)
          this.#fail(search, backend)
        },
        // The loss of a tunnel does not mean that the task has failed, so the same attempt
        // continues, once the tunnel's owner has noticed the loss.
        onLost: () => {
          clearTimeout(timer)
          search.avoidsTunnels ||= search.hasLostTunnel
          search.hasLostTunnel = true
          setImmediate(() => this.#dialRemote(search, backend, place))
        },
      },
    )
  }

  #dialMultiplexer(
    search: Search,
    backend: TaskBackend,
    place: RemoteBackend,
    timeoutMs: number,
  ): void {
    const { client } = search.request
    // The dial is deferred because the multiplexer uses promises, and promise callbacks do not run
    // during a callback of the poller.
    setImmediate(() => {
      this.#options.mesh.connect(place, { client, timeoutMs }).then(
        (stream) => this.#succeed(search, { type: 'stream', backend, stream }),
        () => {
          this.#options.mesh.silentNodes?.add(place.nodeId)
          this.#fail(search, backend)
        },
      )
    })
  }
}
