// Opens the stream on which a node sends its task logs to a manager. The manager sends a request
// with a random ticket. The node then opens a stream to the manager and presents that ticket. A
// manager that is not connected to the node uses another manager (the gateway) that has a
// connection:
//
//   manager --request--> node                  manager --stream--> gateway --request--> node
//           <--stream---                               <---copy---         <--stream---
//
// All other kinds of streams use node-streams.ts. Logs keep this separate protocol because agents
// of the first release support only these messages, both as requesters and as senders.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId, TaskId } from '../../core/base/id.ts'
import type { RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, id, text } from '../../net/wire/check.ts'
import { type LogSelection, logKinds, readLogRequestMessage } from '../../net/wire/log-messages.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { answerGatewaySearch, findGateway } from './gateway.ts'

export interface LogStreamsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'openStream' | 'peer'>
  readonly managers: () => readonly NodeId[]
  readonly clock: Pick<Clock, 'after' | 'randomBytes'>
}

/** The logs requested from one node. */
export interface NodeLogRequest {
  readonly tasks: readonly TaskId[]
  readonly log: LogSelection
  readonly signal: AbortSignal
}

/**
 * The timeout for a node's response to a log request. The node must open its log stream within
 * twice this time.
 */
const answerMsMax = 3_000
const gatewayMsMax = 1_500
const ticketTextMax = 64

const readTicket = field('header', 'ticket', text(ticketTextMax))
const readNodeId = field('header', 'nodeId', id<NodeId>)

export class LogStreams {
  readonly #options: LogStreamsOptions
  /**
   * The pending requests, keyed by ticket. Each entry names the node from which the log stream is
   * expected.
   */
  readonly #awaited = new Map<string, { nodeId: NodeId; take: (stream: MuxStream) => void }>()

  constructor(options: LogStreamsOptions) {
    this.#options = options
  }

  /**
   * Resolves with the node's log stream. Throws `unavailable`, `timeout` or the node's own error.
   */
  async open(nodeId: NodeId, request: NodeLogRequest): Promise<MuxStream> {
    const { peers, managers } = this.#options
    const isManager = managers().includes(nodeId)
    if (isManager || peers.peer(nodeId) !== undefined) return this.#openDirect(nodeId, request)
    const { tasks, log, signal } = request
    const gateway = await this.#findGateway(nodeId, signal)
    const header = { nodeId, tasks, log }
    const stream = await peers.openStream(gateway, logKinds.relay, header, { signal })
    stream.end()
    return stream
  }

  /** Requests the stream from a node that is connected to this manager or can be dialed. */
  async #openDirect(nodeId: NodeId, { tasks, log, signal }: NodeLogRequest): Promise<MuxStream> {
    const { peers, clock } = this.#options
    const ticket = Buffer.from(clock.randomBytes(16)).toString('hex')
    const { promise, resolve, reject } = Promise.withResolvers<MuxStream>()
    promise.catch(() => undefined)
    this.#awaited.set(ticket, { nodeId, take: resolve })
    const late = new CodedError('timeout', `node ${nodeId} did not send its logs in time`)
    const cancel = clock.after(2 * answerMsMax, () => reject(late))
    try {
      const wait = { timeoutMs: answerMsMax, signal }
      await peers.request(nodeId, logKinds.read, { ticket, tasks, log }, wait)
      return await promise
    } finally {
      cancel()
      this.#awaited.delete(ticket)
    }
  }

  async #findGateway(nodeId: NodeId, signal: AbortSignal): Promise<NodeId> {
    const { ownId, peers, managers } = this.#options
    const others = managers().filter((id) => id !== ownId)
    const search = { kind: logKinds.where, timeoutMs: gatewayMsMax, signal }
    const gateway = await findGateway(nodeId, { peers, managers: others, ...search })
    if (gateway !== undefined) return gateway
    throw new CodedError('unavailable', `node ${nodeId} is not connected to any manager`)
  }

  /** Returns the handlers that a manager needs for log streams. */
  handlers(): {
    readonly requests: Readonly<Record<string, RequestHandler>>
    readonly streams: Readonly<Record<string, StreamHandler>>
  } {
    const handleWhere = answerGatewaySearch(this.#options.peers)
    return {
      requests: { [logKinds.where]: { from: ['manager'], handle: handleWhere } },
      streams: {
        [logKinds.stream]: {
          from: ['manager', 'worker'],
          handle: async (peer, stream) => this.#take(peer.nodeId, stream),
        },
        [logKinds.relay]: {
          from: ['manager'],
          handle: async (_peer, stream) => this.#relay(stream),
        },
      },
    }
  }

  #take(nodeId: NodeId, stream: MuxStream): void {
    const ticket = readTicket(stream.header)
    const awaited = this.#awaited.get(ticket)
    if (awaited?.nodeId !== nodeId) {
      throw new CodedError('not-found', 'the request for these logs is no longer pending')
    }
    this.#awaited.delete(ticket)
    stream.end()
    awaited.take(stream)
  }

  /** Relays a node's logs to another manager, which requested them through this manager. */
  async #relay(stream: MuxStream): Promise<void> {
    const nodeId = readNodeId(stream.header)
    const { signal } = stream
    const request = { ...readLogRequestMessage(stream.header), signal }
    const source = await this.#openDirect(nodeId, request)
    const stop = (): void => source.reset()
    signal.addEventListener('abort', stop, { once: true })
    for await (const bytes of source) await stream.write(bytes)
    signal.removeEventListener('abort', stop)
    stream.end()
  }
}
