// Links to tasks: the connections that the main thread has dialed for this thread, from the asking to the report of
// their end (net/balance/web/web-messages.ts). A link serves one client connection and no other.

import type { TaskId } from '../../core/base/id.ts'
import type { TaskProtocol } from '../../core/object/host-route.ts'
import type { IngressPolicy } from '../../core/object/ingress-policy.ts'
import { encodeProxyHeader, type ProxiedPair } from '../balance/proxy-protocol.ts'
import type { DialedLink, DialReport, UseReport, WebReport } from '../balance/web/web-messages.ts'
import type { TaskConnection } from './connection.ts'
import { openHttp1Task } from './http1/task-connection.ts'
import { openHttp2Task } from './http2/task-connection.ts'
import { SocketStream, streamEvents } from './socket-stream.ts'
import type { StreamTools } from './stream-tools.ts'
import type { TlsContexts } from './tls-context.ts'
import { TlsSession } from './tls-session.ts'

export interface LinkRequest extends Pick<DialReport, 'upstream' | 'avoided'> {
  readonly pair: ProxiedPair
  readonly policy: IngressPolicy
  readonly protocol: TaskProtocol
  /** For a task that speaks HTTPS; '' for none. */
  readonly serverName: string
  /** Once, later; undefined: no task has answered in time. */
  readonly onDialed: (link: TaskLink | undefined) => void
  readonly onClosed: (link: TaskLink) => void
}

export interface TaskLink {
  readonly taskId: TaskId
  readonly connection: TaskConnection
  readonly stream: SocketStream
  /** The task has said nothing for as long as its service allows. */
  isTimedOut: boolean
  hasAnswered: boolean
  /** It has broken a request off before its first answer. */
  hasFailed: boolean
}

interface OpenLink {
  readonly link: TaskLink
  readonly fd: number
  readonly idleTimeoutMs: number
}

/** A link without a request is closed after so long: each holds something of its task. */
const unusedMsMax = 60_000

export class TaskLinks {
  readonly #tools: StreamTools
  readonly #contexts: TlsContexts
  readonly #report: (report: WebReport) => void
  readonly #asked = new Map<number, LinkRequest>()
  readonly #open = new Map<number, OpenLink>()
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

  /** Asks for one; returns the number by which that can be taken back. */
  dial(request: LinkRequest): number {
    const { upstream, avoided, pair } = request
    const id = ++this.#lastId
    this.#asked.set(id, request)
    this.#report({ type: 'dial', id, upstream, avoided, client: pair.source })
    return id
  }

  cancel(id: number): void {
    if (!this.#asked.delete(id)) return
    this.#report({ type: 'used', id, bytesIn: 0, bytesOut: 0, end: 'aborted' })
  }

  /** The main thread's answer; undefined: no task. */
  settle(id: number, dialed: DialedLink | undefined): void {
    const request = this.#asked.get(id)
    this.#asked.delete(id)
    if (request !== undefined) request.onDialed(dialed && this.#begin(id, request, dialed))
    else if (dialed !== undefined) this.#tools.loop.calls.close(dialed.fd)
  }

  retire(id: number): void {
    this.#open.get(id)?.link.connection.retire()
  }

  /** What has come is still read; the end behind it is a break. */
  noteBroken(id: number): void {
    const open = this.#open.get(id)
    if (open === undefined) return
    this.#tools.loop.calls.endBoth(open.fd)
    open.link.stream.noteFailure()
  }

  /** Once a second. */
  expire(nowMs: number): void {
    for (const { link, idleTimeoutMs } of this.#open.values()) {
      const silentMs = nowMs - link.stream.activeAtMs
      if (link.connection.isIdle && silentMs >= unusedMsMax) link.connection.retire()
      if (silentMs < idleTimeoutMs) continue
      link.isTimedOut = true
      link.stream.fail()
    }
  }

  /** Tells what has been counted since the last time. */
  reportUse(): void {
    for (const [id, { link }] of this.#open) {
      if (link.stream.sentBytes + link.stream.receivedBytes > 0) this.#tell(id, link, undefined)
    }
  }

  close(): void {
    for (const { link } of this.#open.values()) link.stream.fail()
  }

  #begin(
    id: number,
    request: LinkRequest,
    { fd, taskId, isPair }: DialedLink,
  ): TaskLink | undefined {
    const tools = this.#tools
    const { protocol, policy } = request
    const onClosed = (how: 'closed' | 'reset' | 'broken'): void => {
      this.#open.delete(id)
      // After all who are ending with it have said why.
      tools.loop.soon(() => {
        const end = how === 'closed' ? 'closed' : link.hasFailed ? 'unanswered' : 'aborted'
        this.#tell(id, link, end)
      })
      request.onClosed(link)
    }
    const stream = new SocketStream({ tools, fd, peer: 'task', isPair, onClosed })
    if (!tools.loop.add(fd, streamEvents, stream)) {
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
      connection,
      stream,
      isTimedOut: false,
      hasAnswered: false,
      hasFailed: false,
    }
    this.#open.set(id, { link, fd, idleTimeoutMs: policy.idleTimeoutMs })
    return link
  }

  #tell(id: number, { stream }: TaskLink, end: UseReport['end']): void {
    this.#report({
      type: 'used',
      id,
      bytesIn: stream.sentBytes,
      bytesOut: stream.receivedBytes,
      end,
    })
    stream.sentBytes = 0
    stream.receivedBytes = 0
  }
}
