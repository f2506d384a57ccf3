// The handle of one web thread (net/web), in the main thread: it gives that its table and its listeners, and connections
// to tasks when it asks. Each of these counts as a flow of its backend, so that the choice and draining know of it.

import type { Worker } from 'node:worker_threads'
import { unreachable } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { startWorker } from '../../base/assets.ts'
import { hasAes } from '../../linux/features.ts'
import { closeEventFd, openEventFd, signalEventFd } from '../../linux/sockets/eventfd.ts'
import type { SocketAddress } from '../../linux/sockets/socket-address.ts'
import { closeFd } from '../../native/ffi.ts'
import { type ClientFlow, noteAnswer, noteBreak } from '../backend.ts'
import type { Descriptors } from '../descriptors.ts'
import type { RelayTools } from '../fast-relay.ts'
import type { ConnectorOptions, TaskConnector } from '../task-connector.ts'
import { type DialedUpstream, dialUpstream } from '../upstream-dial.ts'
import type {
  DialReport,
  Scheme,
  UseReport,
  WebCommand,
  WebReport,
  WebSettings,
} from './web-messages.ts'

export interface WebThreadOptions extends ConnectorOptions {
  /** It has ended by itself, and its descriptors are lost. */
  readonly onFatal: (error: unknown) => void
  readonly tools: RelayTools
  readonly descriptors: Descriptors
  readonly log: Log
  readonly upstreamOf: (key: string) => TaskConnector | undefined
  /** Takes the descriptor. */
  readonly onForeign: (scheme: Scheme, fd: number, client: SocketAddress) => void
  readonly onAnswers: (serviceName: string, counts: readonly number[]) => void
}

/** A connection that the thread has asked for. */
interface Lent {
  readonly connector: TaskConnector
  /** Absent while it is dialed. */
  joined?: DialedUpstream & { readonly flow: ClientFlow }
  /** Ends the wait for a task. */
  gone?: AbortController
  isRetired: boolean
}

const program = 'net/web/web.worker.ts'
/** Bodies live outside of the heap, and heads have a bound below this one (net/web/web-server.ts). */
const heapMegabytes = { maxYoungGenerationSizeMb: 3, maxOldGenerationSizeMb: 1024 }

export class WebThread {
  readonly ended: Promise<void>
  readonly #options: WebThreadOptions
  readonly #worker: Worker
  readonly #wakeFd = openEventFd()
  readonly #lent = new Map<number, Lent>()
  #isEnding = false
  #hasEnded = false

  /** Throws where no thread can be had. */
  constructor(options: WebThreadOptions) {
    const { onFatal, limits, descriptors } = options
    const workerData: WebSettings = {
      wakeFd: this.#wakeFd,
      limits,
      descriptors: descriptors.shared,
      hasAes: hasAes(),
    }
    this.#options = options
    try {
      this.#worker = startWorker(program, { workerData, resourceLimits: heapMegabytes })
    } catch (error) {
      closeEventFd(this.#wakeFd)
      throw error
    }
    this.#worker.on('message', (reports: readonly WebReport[]) => {
      for (const report of reports) this.#receive(report)
    })
    this.#worker.on('error', onFatal)
    this.ended = new Promise((resolve) => this.#worker.once('exit', () => resolve(this.#onExit())))
    // A process that exits would wait for a thread that sleeps in the kernel.
    process.on('exit', this.close)
  }

  send(command: WebCommand): void {
    if (this.#hasEnded) return
    this.#isEnding ||= command.type === 'finish' || command.type === 'close'
    this.#worker.postMessage(command)
    signalEventFd(this.#wakeFd)
  }

  readonly close = (): void => this.send({ type: 'close' })

  /** To be called after a change of pools: connections to tasks that have left take no more requests. */
  retireLeaving(): void {
    for (const [id, lent] of this.#lent) this.#retireIfLeaving(id, lent)
  }

  #retireIfLeaving(id: number, lent: Lent): void {
    if (lent.joined?.backend.isChosen === false) this.#retire(id, lent)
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
        return this.#book(report)
      case 'foreign':
        return this.#options.onForeign(report.scheme, report.fd, report.client)
      case 'answers':
        return this.#options.onAnswers(report.serviceName, report.counts)
      case 'log':
        return this.#options.log(report.record.level, report.record.event, report.record.fields)
      default:
        unreachable(report)
    }
  }

  #dial({ id, upstream, client, avoided }: DialReport): void {
    const options = this.#options
    const connector = options.upstreamOf(upstream)
    if (connector === undefined) return this.send({ type: 'unanswered', id })
    const lent: Lent = { connector, isRetired: false }
    this.#lent.set(id, lent)
    dialUpstream({
      connector,
      tools: options.tools,
      options,
      client,
      avoided,
      signal: () => {
        lent.gone ??= new AbortController()
        if (!this.#lent.has(id)) lent.gone.abort('gone')
        return lent.gone.signal
      },
      onBroken: () => this.send({ type: 'broken', id }),
      settle: (dialed) => {
        if (dialed !== undefined) return this.#lend(id, lent, dialed)
        connector.pool.sweep()
        if (this.#lent.delete(id)) this.send({ type: 'unanswered', id })
      },
    })
  }

  #lend(id: number, lent: Lent, dialed: DialedUpstream): void {
    const { backend, fd } = dialed
    backend.connecting -= 1
    if (!this.#lent.has(id) || this.#isEnding) {
      closeFd(fd)
      // Not inside the call that is about to start its relay.
      setImmediate(() => dialed.release?.(true))
      lent.connector.pool.sweep()
      if (this.#lent.delete(id)) this.send({ type: 'unanswered', id })
      return
    }
    // The thread knows where a request ends, and what is silent: here it is always busy.
    const flow: ClientFlow = {
      activeAtMs: this.#options.clock.nowMs,
      isAwaited: () => true,
      end: () => undefined,
      destroy: () => undefined,
    }
    backend.flows.add(flow)
    lent.joined = { ...dialed, flow }
    this.send({ type: 'dialed', id, fd, taskId: backend.place.taskId, isPair: 'release' in dialed })
    this.#retireIfLeaving(id, lent)
  }

  #book({ id, bytesIn, bytesOut, end }: UseReport): void {
    const lent = this.#lent.get(id)
    if (end !== undefined) this.#lent.delete(id)
    if (lent?.joined === undefined) return lent?.gone?.abort('gone')
    const { backend, flow, release, isStream } = lent.joined
    if (release === undefined) {
      backend.bytesIn += bytesIn
      backend.bytesOut += bytesOut
      if (bytesOut > 0) noteAnswer(backend)
      if (end === 'unanswered') noteBreak(backend, this.#options.clock.nowMs())
    }
    if (end === undefined) {
      // The first clients of a node have come before its tunnel stood, and may stay for days.
      const nodeId =
        isStream === true && 'nodeId' in backend.place ? backend.place.nodeId : undefined
      if (nodeId !== undefined && this.#options.mesh.lineTo?.(nodeId)?.isUsable === true)
        this.#retire(id, lent)
      return
    }
    release?.(end !== 'closed')
    backend.flows.delete(flow)
    lent.connector.pool.sweep()
  }

  #onExit(): void {
    this.#hasEnded = true
    process.off('exit', this.close)
    closeEventFd(this.#wakeFd)
    for (const id of this.#lent.keys()) {
      this.#book({ type: 'used', id, bytesIn: 0, bytesOut: 0, end: 'aborted' })
    }
    if (this.#isEnding) return
    this.#options.onFatal(new CodedError('internal', 'the web thread has ended'))
  }
}
