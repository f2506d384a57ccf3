// Opens a stream to any node of the cluster. A node with a reachable address is dialed directly. A
// node that makes only outgoing connections is reached through a manager that it is connected to,
// and that manager may be reached through another manager:
//
//   A ---------------------> B                  B accepts connections
//   A ---> manager --------> B                  B only dials out, and is connected to this manager
//   A ---> manager ---> manager ---> B          B is connected to the second manager
//
// If a manager has only a control connection to B, it first asks B to dial a second connection for
// streams. This file does not interpret the contents of streams.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { MemberPeer, RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { type Address, connectTimeoutMs } from '../../net/cluster/tcp.ts'
import { handshakeTimeoutMs } from '../../net/secure/secure-stream.ts'
import { anything, id, struct, text } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { joinStreams } from '../../net/wire/stream-failure.ts'
import type { Clock } from '../base/clock.ts'
import { answerGatewaySearch, findGateway } from './gateway.ts'

export interface NodeStreamsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<
    Peers,
    'request' | 'openStream' | 'peer' | 'isStreamable' | 'setAddresses' | 'setFoundAddresses'
  >
  readonly managers: () => readonly NodeId[]
  readonly isManager: () => boolean
  readonly clock: Pick<Clock, 'steadyMs'>
}

/** The parameters for opening a stream. */
export interface StreamRequest {
  readonly kind: string
  readonly header: unknown
  /**
   * An address to dial if this node knows none. The stream is then never relayed through a manager.
   */
  readonly directAddress?: Address
  readonly signal: AbortSignal
}

export interface NodeStreams {
  /**
   * Opens a stream. Rejects with `unavailable` if the node is unreachable, in which case nothing
   * was sent to it.
   */
  readonly open: (nodeId: NodeId, request: StreamRequest) => Promise<MuxStream>
  /**
   * Dials a disconnected node, so that the node reconnects even if its address for this manager is
   * outdated.
   */
  readonly call: (nodeId: NodeId, addresses: readonly Address[]) => void
  readonly nodeHandlers: { readonly requests: Readonly<Record<string, RequestHandler>> }
  readonly managerHandlers: {
    readonly requests: Readonly<Record<string, RequestHandler>>
    readonly streams: Readonly<Record<string, StreamHandler>>
  }
}

/**
 * The rules for one kind of relayed stream: the roles that may open it, and a check to run first.
 */
export interface RelayRow {
  readonly from: StreamHandler['from']
  /** See `MuxStream.isLasting`. */
  readonly isLasting?: boolean
  /**
   * Checks the authorization of the node that opened the stream. The relaying manager must do this,
   * because the destination sees only that manager as the sender. If this function throws, the
   * error is sent back to the node that opened the stream.
   */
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
/** A node that dials back must connect, complete its handshake and then answer. */
const dialBackMsMax = connectTimeoutMs + handshakeTimeoutMs + answerMsMax
/** After a direct connection fails, the node is not dialed again for this long. */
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
    // Wait until the manager closes the stream, which proves that the manager has registered the
    // new connection. The response to this request travels on another connection, and could
    // otherwise arrive before the registration.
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

/** Opens streams directly if possible, and otherwise through a manager. */
class StreamOpener {
  readonly #options: NodeStreamsOptions
  readonly #indirectUntilMs = new Map<NodeId, number>()

  constructor(options: NodeStreamsOptions) {
    this.#options = options
  }

  async open(nodeId: NodeId, request: StreamRequest): Promise<MuxStream> {
    const { peers, clock } = this.#options
    if (request.directAddress !== undefined)
      return this.#openAt(nodeId, request.directAddress, request)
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

  /**
   * Opens a stream from this relaying manager toward the destination node. A second manager is used
   * only if the destination is not connected to this manager and cannot be dialed.
   */
  async openOnward(nodeId: NodeId, request: StreamRequest): Promise<MuxStream> {
    const { peers } = this.#options
    const isHere = peers.peer(nodeId) !== undefined || peers.isStreamable(nodeId)
    return isHere ? this.#openDirect(nodeId, request) : this.#openRelayed(nodeId, request)
  }

  /** The address is forgotten afterwards, because later streams must not wait for a wrong address. */
  async #openAt(
    nodeId: NodeId,
    address: Address,
    { kind, header, signal }: StreamRequest,
  ): Promise<MuxStream> {
    const { peers } = this.#options
    const isUnknown = !peers.isStreamable(nodeId)
    if (isUnknown) peers.setFoundAddresses(nodeId, [address])
    try {
      return await peers.openStream(nodeId, kind, header, { signal })
    } finally {
      if (isUnknown) peers.setFoundAddresses(nodeId, [])
    }
  }

  /** Opens a stream to a node that is connected to this node or can be dialed. */
  async #openDirect(nodeId: NodeId, { kind, header, signal }: StreamRequest): Promise<MuxStream> {
    const { peers, isManager } = this.#options
    if (!peers.isStreamable(nodeId)) {
      if (peers.peer(nodeId) === undefined) throw notReached(nodeId)
      // Only a manager can ask a node to dial back, because only managers are certain to have a
      // reachable address.
      if (isManager()) {
        await peers.request(nodeId, kinds.reach, {}, { timeoutMs: dialBackMsMax, signal })
      }
    }
    return await peers.openStream(nodeId, kind, header, { signal })
  }

  async #openRelayed(nodeId: NodeId, { kind, header, signal }: StreamRequest): Promise<MuxStream> {
    const { ownId, peers, managers, isManager } = this.#options
    const others = managers().filter((id) => id !== ownId)
    const search = { kind: kinds.where, timeoutMs: answerMsMax, signal }
    // A worker relays the stream through a manager that it is already connected to. A manager
    // searches for another manager that is connected to the destination node.
    const gateway = isManager()
      ? await findGateway(nodeId, { peers, managers: others, ...search })
      : others.find((id) => peers.peer(id) !== undefined)
    if (gateway === undefined && !isManager())
      throw new CodedError('unavailable', 'the sending node had no connection to the cluster')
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
  // The destination sees the relaying manager as the sender, so this manager must check the role of
  // the real sender. Otherwise a worker could open streams that are reserved for managers.
  const row = relayable.get(kind)
  if (row?.from.includes(peer.role) !== true) {
    throw new CodedError('permission-denied', `${kind} is not relayed for a ${peer.role}`)
  }
  await row.check?.(peer, header)
  const onward = await opener.openOnward(nodeId, { kind, header, signal: stream.signal })
  for (const each of [stream, onward]) each.isLasting = row.isLasting === true
  await joinStreams(stream, onward)
}

function notReached(nodeId: NodeId): CodedError {
  return new CodedError(
    'unavailable',
    `node ${nodeId} is unreachable, both directly and through the managers`,
  )
}
