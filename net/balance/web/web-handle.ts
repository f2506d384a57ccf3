// The ingress's handle for the web proxy (net/web). The handle opens connections to tasks when the proxy
// requests them. Each connection is registered with its backend, so that load balancing and draining
// take the connection into account.

import { unreachable } from '../../../core/base/assert.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { HostTable } from '../../../core/dispatch/host-table.ts'
import { hasAes } from '../../linux/features.ts'
import type { SocketAddress } from '../../linux/sockets/socket-address.ts'
import {
  type ClientFlow,
  noteBreak,
  noteResponse,
  noteUnanswered,
  type TaskBackend,
} from '../backend.ts'
import type { Overflow } from '../client-admission.ts'
import type { Descriptors } from '../descriptors.ts'
import type { RelayTools } from '../relay-tools.ts'
import { patienceMs, quietMs } from '../restart/finish-flows.ts'
import type {
  ConnectorOptions,
  PendingConnect,
  TaskConnector,
  Upstream,
} from '../task-connector.ts'
import type { AccessBatch } from './access-batch.ts'
import { type AskOutside, OutsideCalls } from './outside-calls.ts'
import { TaskLists } from './task-lists.ts'
import { descriptorFor, discardUpstream, type UpstreamDescriptor } from './upstream-descriptor.ts'
import type {
  DialReport,
  Scheme,
  UseReport,
  WebCommand,
  WebProxy,
  WebReport,
  WebSettings,
} from './web-messages.ts'

export interface WebHandleOptions extends ConnectorOptions {
  readonly openWeb: (settings: WebSettings) => WebProxy
  readonly tools: RelayTools
  readonly descriptors: Descriptors
  readonly log: Log
  readonly askOutside?: AskOutside
  readonly upstreamOf: (key: string) => TaskConnector | undefined
  /** Takes ownership of a client that has requested none of the configured host names. */
  readonly onForeign: (scheme: Scheme, fd: number, client: SocketAddress) => void
  readonly onFull: (scheme: Scheme, overflow: Overflow) => void
  readonly onAccess?: (batch: AccessBatch) => void
  readonly onAnswers: (serviceName: string, counts: readonly number[]) => void
}

/** A connection that the web proxy has requested. */
interface Lent {
  readonly connector: TaskConnector
  readonly clientAddress: string
  readonly mayBorrow: boolean
  pending?: PendingConnect
  /** Absent until a task has answered. */
  joined?: {
    readonly backend: TaskBackend
    readonly flow: ClientFlow
    readonly release: UpstreamDescriptor['release']
    /**
     * True if the connection goes through the multiplexer. That route is several times as expensive
     * as a tunnel.
     */
    readonly isStream: boolean
  }
  isRetired: boolean
}

/** Slightly less than the interval of the web proxy's reports, which trigger the check. */
const silenceCheckMs = 900

export class WebHandle {
  readonly #options: WebHandleOptions
  readonly #proxy: WebProxy
  readonly #outside: OutsideCalls
  readonly #lent = new Map<number, Lent>()
  readonly #lists: TaskLists
  #isClosed = false
  #silenceCheckAtMs = 0

  /** Throws if the proxy cannot be started. */
  constructor(options: WebHandleOptions) {
    const { limits, descriptors, openWeb } = options
    this.#options = options
    this.#lists = new TaskLists({
      poolOf: (key) => options.upstreamOf(key)?.pool,
      nowMs: options.clock.nowMs,
      send: (command) => this.send(command),
    })
    this.#outside = new OutsideCalls(options.askOutside, (command) => this.send(command))
    const onReport = (report: WebReport): void => this.#receive(report)
    this.#proxy = openWeb({ limits, descriptors, hasAes: hasAes(), onReport })
  }

  get clientCount(): number {
    return this.#proxy.clientCount
  }

  send(command: WebCommand): void {
    if (!this.#isClosed) this.#proxy.send(command)
  }

  close(): void {
    this.#isClosed = true
    this.#proxy.close()
    this.#outside.close()
    for (const id of this.#lent.keys()) {
      this.#recordUse({ type: 'used', id, bytesIn: 0, bytesOut: 0, end: 'aborted' })
    }
  }

  /** Closes the connections that are between two requests. */
  windDown(elapsedMs: number): void {
    this.send({ type: 'wind-down', idleMs: elapsedMs < patienceMs ? quietMs : 0 })
  }

  /** Sends the task lists that the table's routes need. Call this before sending the routes. */
  sendTaskLists(table: HostTable): void {
    this.#lists.setTable(table)
  }

  /**
   * Stops new requests on connections to tasks that have been removed from their pools. Call this
   * after every change to the pools.
   */
  retireLeaving(): void {
    this.#lists.refreshAll()
    for (const [id, lent] of this.#lent) this.#retireIfLeaving(id, lent)
  }

  #retireIfLeaving(id: number, lent: Lent): void {
    if (lent.joined?.backend.isChosen === false) this.#retire(id, lent)
  }

  /** Stops new requests on connections to nodes that do not respond. It checks once a second. */
  #retireSilent(): void {
    const { clock, mesh } = this.#options
    const nowMs = clock.nowMs()
    if (nowMs < this.#silenceCheckAtMs) return
    this.#silenceCheckAtMs = nowMs + silenceCheckMs
    for (const [id, lent] of this.#lent) {
      const place = lent.joined?.backend.place
      if (place === undefined || !('nodeId' in place)) continue
      if (mesh.silentNodes?.has(place.nodeId) === true) this.#retire(id, lent)
    }
  }

  #retire(id: number, lent: Lent): void {
    if (lent.isRetired) return
    lent.isRetired = true
    this.send({ type: 'retire', id })
  }

  #receive(report: WebReport): void {
    switch (report.type) {
      case 'dial':
        return this.#dial(report)
      case 'used':
        return this.#recordUse(report)
      case 'outside':
        return void setImmediate(() => this.#outside.receive(report))
      case 'foreign':
        return this.#options.onForeign(report.scheme, report.fd, report.client)
      case 'answers':
        // This report arrives every second while the service is in use. Tasks whose back-off period
        // has ended therefore return to the lists without a timer.
        this.#lists.refreshAll(report.serviceName)
        this.#retireSilent()
        return this.#options.onAnswers(report.serviceName, report.counts)
      case 'full':
        return this.#options.onFull(report.scheme, report.overflow)
      case 'access':
        return this.#options.onAccess?.(report.batch)
      case 'log':
        return this.#options.log(...report.record)
      default:
        unreachable(report)
    }
  }

  #dial({ id, upstream, client, avoided, wanted, mayBorrow = false }: DialReport): void {
    const connector = this.#options.upstreamOf(upstream)
    if (connector === undefined) return this.send({ type: 'unanswered', id })
    const lent: Lent = { connector, clientAddress: client.address, mayBorrow, isRetired: false }
    this.#lent.set(id, lent)
    lent.pending = connector.connect({ client, avoided, wanted }, (connected) => {
      if (connected?.backend.place.taskId !== wanted) this.#lists.refresh(upstream)
      if (connected !== undefined && this.#lend(id, lent, connected)) return
      if (this.#lent.delete(id)) this.send({ type: 'unanswered', id })
    })
  }

  /** Hands the connection to the web proxy. If that is not possible, closes the connection and returns false. */
  #lend(id: number, lent: Lent, upstream: Upstream): boolean {
    if (!this.#lent.has(id) || this.#isClosed) {
      discardUpstream(upstream)
      return false
    }
    const { tools, descriptors, clock } = this.#options
    const descriptor = descriptorFor(upstream, {
      tools,
      descriptors,
      nowMs: clock.nowMs,
      clientAddress: lent.clientAddress,
      mayBorrow: lent.mayBorrow,
      onBroken: () => this.send({ type: 'broken', id }),
    })
    if (descriptor === undefined) return false
    const { backend } = upstream
    const { fd, start, release, abort } = descriptor
    // Only the web proxy knows whether the connection is idle, so the ingress always treats it as busy.
    const flow: ClientFlow = {
      activeAtMs: clock.nowMs,
      isAwaited: () => true,
      end: () => undefined,
      destroy: () => abort?.(),
    }
    backend.flows.add(flow)
    lent.joined = { backend, flow, release, isStream: upstream.type === 'stream' }
    this.send({
      type: 'dialed',
      id,
      fd,
      taskId: backend.place.taskId,
      nodeId: 'nodeId' in backend.place ? backend.place.nodeId : undefined,
      isPair: release !== undefined,
    })
    this.#retireIfLeaving(id, lent)
    start?.()
    return true
  }

  #recordUse({ id, bytesIn, bytesOut, end, hasAnswered, failedProtocol }: UseReport): void {
    const lent = this.#lent.get(id)
    if (end !== undefined) this.#lent.delete(id)
    if (lent?.joined === undefined) return lent?.pending?.cancel()
    const { backend, flow, release, isStream } = lent.joined
    if (hasAnswered === true) backend.unanswered = undefined
    else if (failedProtocol) noteUnanswered(backend, failedProtocol, this.#options.clock.nowMs())
    if (release === undefined) {
      backend.bytesIn += bytesIn
      backend.bytesOut += bytesOut
      if (bytesOut > 0) noteResponse(backend)
      if (end === 'unanswered') noteBreak(backend, this.#options.clock.nowMs())
    }
    if (end === undefined) {
      // Stop sending requests over a multiplexer connection as soon as a tunnel to the task's node
      // exists. Otherwise requests could keep using the slower multiplexer for days.
      const nodeId = isStream && 'nodeId' in backend.place ? backend.place.nodeId : undefined
      if (nodeId !== undefined && this.#options.mesh.tunnelTo?.(nodeId)?.isUsable === true)
        this.#retire(id, lent)
      return
    }
    release?.(end !== 'closed')
    backend.flows.delete(flow)
    lent.connector.pool.sweep()
  }
}
