// A traffic process's connection to its current agent, if it has one.

import { CodedError } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { Clock } from '../../base/clock.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import { Channel, type ChannelEnd } from '../channel.ts'
import type { Order, Report } from '../messages.ts'
import { Outbox } from './outbox.ts'

export interface AgentLinkOptions {
  readonly clock: Clock
  readonly onOrder: (order: Order, fds: readonly number[]) => void
  readonly onStream: (stream: MuxStream) => Promise<void>
  readonly onLost: () => void
}

export class AgentLink {
  readonly #options: AgentLinkOptions
  readonly #outbox = new Outbox()
  #channel: Channel<Report> | undefined
  #isReady = false
  #lost = Promise.withResolvers<void>()

  constructor(options: AgentLinkOptions) {
    this.#options = options
  }

  /** Identifies the current agent. It is undefined while there is none. */
  get channel(): Pick<Channel<Report>, 'send' | 'streamCount'> | undefined {
    return this.#channel
  }

  /** True while the agent's node can dial other nodes and store logs. */
  get isReady(): boolean {
    return this.#isReady
  }

  /** Resolves when the current agent has gone. */
  get lost(): Promise<void> {
    return this.#lost.promise
  }

  /** Replaces the current agent. */
  attach(end: ChannelEnd): void {
    const { clock, onOrder, onStream } = this.#options
    this.#detach()
    const channel: Channel<Report> = new Channel({
      end,
      isAgent: false,
      clock,
      onStream,
      onMessage: (order, fds) => {
        // Only root can attach, so the orders need no validation.
        onOrder(order as Order, fds)
        this.#flush()
      },
      onClose: () => {
        if (this.#channel === channel) this.#detach()
      },
    })
    this.#channel = channel
  }

  setReady(isReady: boolean): void {
    this.#isReady = isReady
  }

  /** Sends the report, or keeps it until an agent can take it. */
  readonly report = (report: Report): void => {
    if (this.#takesReports && this.#outbox.isEmpty) this.#channel?.send(report)
    else this.#outbox.add(report, this.#options.clock.steadyMs())
  }

  readonly log: Log = (...[level, event, fields = {}]) => {
    if (level === 'debug' && !this.#takesReports) return
    // A text that was cut inside a surrogate pair cannot be encoded.
    const rows = Object.entries(fields).map(([key, value]) => [
      key,
      typeof value === 'string' ? value.toWellFormed() : value,
    ])
    this.report({ type: 'log', level, event, fields: Object.fromEntries(rows) })
  }

  /** Opens a stream to another node through the agent. */
  readonly open: NodeStreams['open'] = async (nodeId, { kind, header }) => {
    if (this.#isReady && this.#channel !== undefined)
      return this.#channel.openStream(kind, { nodeId, header })
    throw new CodedError('unavailable', "this node's agent is restarting")
  }

  get #takesReports(): boolean {
    return this.#isReady && this.#channel?.isCongested === false
  }

  #flush(): void {
    if (!this.#takesReports || this.#outbox.isEmpty) return
    for (const report of this.#outbox.take(this.#options.clock.steadyMs()))
      this.#channel?.send(report)
  }

  #detach(): void {
    if (this.#channel === undefined) return
    this.#channel.close()
    this.#channel = undefined
    this.#isReady = false
    this.#lost.resolve()
    this.#lost = Promise.withResolvers()
    this.#options.onLost()
  }
}
