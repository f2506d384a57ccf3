// Tracks the web proxy's links, which are its connections to tasks. The ingress opens each
// link on request. This module sends those requests, and reports the traffic and the closing of
// each link to the ingress (net/balance/web/web-messages.ts). A link serves only one client
// connection.

import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { TaskProtocol } from '../../core/object/domains/host-route.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import { encodeProxyHeader, type ProxiedPair } from '../balance/proxy-protocol.ts'
import type {
  DialedLink,
  DialReport,
  TaskList,
  UseReport,
  WebReport,
} from '../balance/web/web-messages.ts'
import { pairEvents } from '../linux/sockets/epoll.ts'
import type { TaskConnection } from './connection.ts'
import { openHttp1Task } from './http1/task-connection.ts'
import { openHttp2Task } from './http2/task-connection.ts'
import { SocketStream, streamEvents } from './socket-stream.ts'
import type { StreamTools } from './stream-tools.ts'
import { UpstreamTasks } from './task-choice.ts'
import type { TlsContexts } from './tls-context.ts'
import { TlsSession } from './tls-session.ts'

export interface LinkRequest extends Pick<DialReport, 'upstream' | 'avoided' | 'wanted'> {
  readonly pair: ProxiedPair
  readonly policy: IngressPolicy
  readonly protocol: TaskProtocol
  /**
   * The TLS server name for a task that uses HTTPS. If it is the empty string, no server name is
   * sent.
   */
  readonly serverName: string
  /** Called once, asynchronously. The link is undefined if no task responded in time. */
  readonly onDialed: (link: TaskLink | undefined) => void
  readonly onClosed: (link: TaskLink) => void
}

export interface TaskLink {
  readonly taskId: TaskId
  /** The task's node. It is undefined if the task runs on this node. */
  readonly nodeId: NodeId | undefined
  readonly protocol: TaskProtocol
  readonly connection: TaskConnection
  readonly stream: SocketStream
  /** True if the link has exceeded its service's idle timeout. */
  isTimedOut: boolean
  hasAnswered: boolean
  /** True if the task aborted a request before sending any response on this connection. */
  hasFailed: boolean
}

interface OpenLink {
  readonly link: TaskLink
  readonly fd: number
  readonly idleTimeoutMs: number
  /** The time after which the link takes no new requests, if its age is limited. */
  readonly retireAtMs: number | undefined
}

/**
 * An unused connection to a task is closed after this time, because an open connection uses
 * resources in the task.
 */
const unusedMsMax = 60_000
/**
 * A CDN or load balancer keeps its connections open for days, so its requests would never reach new
 * replicas. The links of a service with trusted proxies are therefore replaced at this age, unless
 * the task is already chosen for each request. This costs nothing per request.
 */
const proxiedLinkMsMax = 30_000

export class TaskLinks {
  readonly #tools: StreamTools
  readonly #contexts: TlsContexts
  readonly #report: (report: WebReport) => void
  readonly #asked = new Map<number, LinkRequest>()
  readonly #open = new Map<number, OpenLink>()
  readonly #tasks = new Map<string, UpstreamTasks>()
  #lastId = 0

  constructor(parts: {
    readonly tools: StreamTools
    readonly contexts: TlsContexts
    readonly report: (report: WebReport) => void
  }) {
    this.#tools = parts.tools
    this.#contexts = parts.contexts
    this.#report = parts.report
  }

  get count(): number {
    return this.#open.size
  }

  get nowMs(): number {
    return this.#tools.loop.nowMs
  }

  /** Returns the tasks of an upstream, if one of its routes uses h2c or a sticky cookie. */
  tasksOf(upstream: string): UpstreamTasks | undefined {
    return this.#tasks.get(upstream)
  }

  setTasks(upstream: string, list: TaskList | undefined): void {
    if (list === undefined) this.#tasks.delete(upstream)
    else {
      const tasks = this.#tasks.get(upstream) ?? new UpstreamTasks()
      tasks.set(list)
      this.#tasks.set(upstream, tasks)
    }
  }

  /** Asks the ingress to open a connection to a task, and returns an ID for `cancel`. */
  dial(request: LinkRequest): number {
    const { upstream, avoided, wanted, pair } = request
    const id = ++this.#lastId
    this.#asked.set(id, request)
    this.#report({ type: 'dial', id, upstream, avoided, wanted, client: pair.source })
    return id
  }

  cancel(id: number): void {
    if (!this.#asked.delete(id)) return
    this.#report({ type: 'used', id, bytesIn: 0, bytesOut: 0, end: 'aborted' })
  }

  /**
   * Handles the ingress's reply to a dial request. `dialed` is undefined if no task responded.
   */
  settle(id: number, dialed: DialedLink | undefined): void {
    const request = this.#asked.get(id)
    this.#asked.delete(id)
    if (request !== undefined) request.onDialed(dialed && this.#begin(id, request, dialed))
    else if (dialed !== undefined) this.#tools.loop.calls.close(dialed.fd)
  }

  retire(id: number): void {
    this.#open.get(id)?.link.connection.retire()
  }

  /**
   * Marks a connection to a task as failed. Data that has already arrived is still read before the
   * failure is reported.
   */
  noteBroken(id: number): void {
    const open = this.#open.get(id)
    if (open === undefined) return
    this.#tools.loop.calls.endBoth(open.fd)
    open.link.stream.noteFailure()
  }

  /** Enforces the idle timeouts. It is called once a second. */
  expire(nowMs: number): void {
    for (const { link, idleTimeoutMs, retireAtMs } of this.#open.values()) {
      link.stream.expire(nowMs)
      if (link.stream.isClosed) continue
      const silentMs = nowMs - link.stream.activeAtMs
      const isOld = retireAtMs !== undefined && nowMs >= retireAtMs
      if (isOld || (link.connection.isIdle && silentMs >= unusedMsMax)) link.connection.retire()
      if (silentMs < idleTimeoutMs) continue
      link.isTimedOut = true
      link.stream.fail()
    }
  }

  /** Reports the traffic on each task connection since the previous report. */
  reportUse(): void {
    for (const [id, { link }] of this.#open) {
      if (link.stream.sentBytes + link.stream.receivedBytes > 0)
        this.#reportLink(id, link, undefined)
    }
  }

  close(): void {
    for (const { link } of this.#open.values()) link.stream.fail()
  }

  #begin(
    id: number,
    request: LinkRequest,
    { fd, taskId, nodeId, isPair }: DialedLink,
  ): TaskLink | undefined {
    const tools = this.#tools
    const { protocol, policy } = request
    const onClosed = (how: 'closed' | 'reset' | 'broken'): void => {
      this.#open.delete(id)
      // The report to the ingress is deferred until the requests on this connection have
      // recorded why they ended.
      tools.loop.soon(() => {
        const end = how === 'closed' ? 'closed' : link.hasFailed ? 'unanswered' : 'aborted'
        this.#reportLink(id, link, end)
      })
      request.onClosed(link)
    }
    const stream = new SocketStream({ tools, fd, peer: 'task', isPair, onClosed })
    if (!tools.loop.add(fd, isPair ? pairEvents : streamEvents, stream)) {
      tools.loop.calls.reset(fd)
      this.#report({ type: 'used', id, bytesIn: 0, bytesOut: 0, end: 'aborted' })
      return undefined
    }
    if (policy.proxyProtocol !== 'none') {
      stream.write(encodeProxyHeader(policy.proxyProtocol, request.pair))
    }
    if (protocol === 'https') {
      stream.secure(new TlsSession(tools.tls, this.#contexts.client(), request.serverName))
    }
    const connection = protocol === 'h2c' ? openHttp2Task(stream) : openHttp1Task(stream)
    const link: TaskLink = {
      taskId,
      nodeId,
      protocol,
      connection,
      stream,
      isTimedOut: false,
      hasAnswered: false,
      hasFailed: false,
    }
    const isAging = policy.trustedProxies.length > 0 && request.wanted === undefined
    const retireAtMs = isAging ? this.nowMs + proxiedLinkMsMax : undefined
    this.#open.set(id, { link, fd, idleTimeoutMs: policy.idleTimeoutMs, retireAtMs })
    return link
  }

  #reportLink(id: number, link: TaskLink, end: UseReport['end']): void {
    const { stream, hasAnswered, hasFailed, protocol } = link
    this.#report({
      type: 'used',
      id,
      bytesIn: stream.sentBytes,
      bytesOut: stream.receivedBytes,
      end,
      hasAnswered,
      failedProtocol: hasFailed ? protocol : undefined,
    })
    stream.sentBytes = 0
    stream.receivedBytes = 0
  }
}
