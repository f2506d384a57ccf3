// Node streams: a stream to any node of the cluster, wherever it sits. A node with an address is
// dialed; one that only dials out is reached by a manager that it is connected with, and whoever
// has no connection to that manager goes by another one:
//
//   A ---------------------> B                  B listens
//   A ---> manager --------> B                  B only dials out, and has called this manager
//   A ---> manager ---> manager ---> B          ... and has called that one
//
// A manager has a control connection to B, but only B can dial: the first stream asks it to dial a
// connection for streams. What the streams carry is their users' business.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { MemberPeer, RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Address } from '../../net/cluster/tcp.ts'
import { anything, id, struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import type { Clock } from '../base/clock.ts'
import { answerGatewaySearch, findGateway } from './gateway.ts'

export interface NodeStreamsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'openStream' | 'peer' | 'isStreamable' | 'setAddresses'>
  readonly managers: () => readonly NodeId[]
  readonly isManager: () => boolean
  readonly clock: Pick<Clock, 'steadyMs'>
}

/** What a stream is opened with. */
export interface StreamRequest {
  readonly kind: string
  readonly header: unknown
  readonly signal: AbortSignal
}

export interface NodeStreams {
  /** Rejects with unavailable where the node cannot be reached; nothing was sent to it then. */
  readonly open: (nodeId: NodeId, request: StreamRequest) => Promise<MuxStream>
  /** Dials a node that is not connected, so that it finds us although it knows another address. */
  readonly call: (nodeId: NodeId, addresses: readonly Address[]) => void
  readonly nodeHandlers: { readonly requests: Readonly<Record<string, RequestHandler>> }
  readonly managerHandlers: {
    readonly requests: Readonly<Record<string, RequestHandler>>
    readonly streams: Readonly<Record<string, StreamHandler>>
  }
}

/** A kind of streams that managers relay: for whom, and what they check before. */
export interface RelayRow {
  readonly from: StreamHandler['from']
  /** The node at the end sees a manager, so it leaves this to us. Throws what the node is refused with. */
  readonly check?: (peer: MemberPeer, header: unknown) => Promise<void>
}

const kinds = {
  reach: 'stream.reach',
  dialed: 'stream.dialed',
  where: 'stream.where',
  relay: 'stream.relay',
}
const kindTextMax = 64
const answerMsMax = 3_000
/** A node that was not reached directly is not dialed again for so long. */
const indirectMs = 15_000

const readRelayHeader = struct('header', {
  nodeId: id<NodeId>,
  kind: text(kindTextMax),
  header: anything,
})

export function createNodeStreams(
  options: NodeStreamsOptions,
  relayable: ReadonlyMap<string, RelayRow>,
): NodeStreams {
  const { peers } = options
  const opener = new StreamOpener(options)
  const answerReach: RequestHandler['handle'] = async (peer, _body, { signal }) => {
    const stream = await peers.openStream(peer.nodeId, kinds.dialed, {}, { signal })
    stream.end()
    // Only with the manager's end is the connection open there too: our answer, on another one, might overtake it.
    await stream.read()
    return {}
  }
  return {
    open: (nodeId, request) => opener.open(nodeId, request),
    call: (nodeId, addresses) => {
      if (peers.peer(nodeId) !== undefined) return
      if (!peers.isStreamable(nodeId)) peers.setAddresses(nodeId, addresses)
      peers.request(nodeId, kinds.reach, {}, { timeoutMs: answerMsMax }).catch(() => undefined)
    },
    nodeHandlers: { requests: { [kinds.reach]: { from: ['manager'], handle: answerReach } } },
    managerHandlers: {
      requests: {
        [kinds.where]: { from: ['manager', 'worker'], handle: answerGatewaySearch(peers) },
      },
      streams: {
        [kinds.dialed]: {
          from: ['manager', 'worker'],
          handle: async (_peer, stream) => stream.end(),
        },
        [kinds.relay]: {
          from: ['manager', 'worker'],
          handle: (peer, stream) => relay(opener, { peer, stream, relayable }),
        },
      },
    },
  }
}

/** Opens streams: directly where that is possible, else by a manager. */
class StreamOpener {
  readonly #options: NodeStreamsOptions
  readonly #indirectUntilMs = new Map<NodeId, number>()

  constructor(options: NodeStreamsOptions) {
    this.#options = options
  }

  async open(nodeId: NodeId, request: StreamRequest): Promise<MuxStream> {
    const { peers, clock } = this.#options
    const isIndirect = (this.#indirectUntilMs.get(nodeId) ?? 0) > clock.steadyMs()
    if (isIndirect && peers.peer(nodeId) === undefined) return this.#openRelayed(nodeId, request)
    try {
      return await this.#openDirect(nodeId, request)
    } catch (error) {
      if (!(error instanceof CodedError) || request.signal.aborted) throw error
      this.#indirectUntilMs.set(nodeId, clock.steadyMs() + indirectMs)
      return await this.#openRelayed(nodeId, request)
    }
  }

  /** The second half of a relayed stream: only a node without a connection is looked for elsewhere. */
  async openOnward(nodeId: NodeId, request: StreamRequest): Promise<MuxStream> {
    const { peers } = this.#options
    const isHere = peers.peer(nodeId) !== undefined || peers.isStreamable(nodeId)
    return isHere ? this.#openDirect(nodeId, request) : this.#openRelayed(nodeId, request)
  }

  /** To a node that is connected with us, or may be dialed. */
  async #openDirect(nodeId: NodeId, { kind, header, signal }: StreamRequest): Promise<MuxStream> {
    const { peers, isManager } = this.#options
    if (!peers.isStreamable(nodeId)) {
      if (peers.peer(nodeId) === undefined) throw notReached(nodeId)
      // Nodes dial back for managers only; a manager has an address.
      if (isManager()) {
        await peers.request(nodeId, kinds.reach, {}, { timeoutMs: answerMsMax, signal })
      }
    }
    return await peers.openStream(nodeId, kind, header, { signal })
  }

  async #openRelayed(nodeId: NodeId, { kind, header, signal }: StreamRequest): Promise<MuxStream> {
    const { ownId, peers, managers, isManager } = this.#options
    const others = managers().filter((id) => id !== ownId)
    const search = { kind: kinds.where, timeoutMs: answerMsMax, signal }
    // A worker asks the manager that it is connected with anyway; a manager knows who else is one.
    const gateway = isManager()
      ? await findGateway(nodeId, { peers, managers: others, ...search })
      : others.find((id) => peers.peer(id) !== undefined)
    if (gateway === undefined) throw notReached(nodeId)
    return await peers.openStream(gateway, kinds.relay, { nodeId, kind, header }, { signal })
  }
}

async function relay(
  opener: StreamOpener,
  asked: {
    readonly peer: MemberPeer
    readonly stream: MuxStream
    readonly relayable: ReadonlyMap<string, RelayRow>
  },
): Promise<void> {
  const { peer, stream, relayable } = asked
  const { nodeId, kind, header } = readRelayHeader(stream.header)
  // The node at the end sees a manager: who is none must not come by what is for them.
  const row = relayable.get(kind)
  if (row?.from.includes(peer.role) !== true) {
    throw new CodedError('permission-denied', `${kind} is not relayed for a ${peer.role}`)
  }
  await row.check?.(peer, header)
  const onward = await opener.openOnward(nodeId, { kind, header, signal: stream.signal })
  await Promise.all([copy(stream, onward), copy(onward, stream)])
}

/** Copies one direction; a break of either breaks both. */
async function copy(from: MuxStream, to: MuxStream): Promise<void> {
  try {
    for (let bytes = await from.read(); bytes !== undefined; bytes = await from.read()) {
      await to.write(bytes)
    }
    to.end()
  } catch (error) {
    const reason = error instanceof CodedError ? error : undefined
    from.reset(reason)
    to.reset(reason)
  }
}

function notReached(nodeId: NodeId): CodedError {
  return new CodedError(
    'unavailable',
    `node ${nodeId} is not reached, neither directly nor by a manager`,
  )
}
