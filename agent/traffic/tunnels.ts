// The agent's part of the routing mesh. The traffic process has no key of the node, so the agent dials
// other nodes, makes the handshakes, and passes each connection on with its session keys. It also
// relays the streams of clients for which no tunnel is possible. A tunnel carries clients in both
// directions, so a node that is not trusted gets none, and can only receive streams.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { TrustedIds } from '../../core/dispatch/mesh.ts'
import type { RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'
import { addressGone, endsOf, type IsStale } from '../../net/cluster/open-connections.ts'
import type { Peers, PortsConnection } from '../../net/cluster/peers.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'
import { closeFd } from '../../net/native/ffi.ts'
import type { TrustPolicy } from '../../net/secure/handshake.ts'
import { anything, id, oneOf, struct } from '../../net/wire/check.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { joinStreams } from '../../net/wire/stream-failure.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeStreams } from '../peers/node-streams.ts'
import { meshKinds, type TunnelFacts } from './messages.ts'
import type { TrafficProcess } from './traffic-process.ts'

type TunnelOwner = Pick<TrafficProcess, 'send' | 'openStream' | 'tunnels'>

export interface TunnelsOptions {
  readonly peers: Pick<Peers, 'dialPorts' | 'request' | 'peer'>
  readonly streams: Pick<NodeStreams, 'open'>
  readonly trust: TrustPolicy
  readonly traffic: {
    /** The process that takes new clients. */
    readonly front: TunnelOwner | undefined
    readonly processes: Iterable<TunnelOwner>
    /** False while clients should go to other nodes. */
    readonly takesClients: boolean
  }
  readonly clock: Pick<Clock, 'randomBytes'>
  readonly log: Log
}

const callKind = 'mesh.call'
const callMsMax = 10_000
const from = ['manager', 'worker'] as const
/** A traffic process can open no other kind of stream in the node's name. */
const readKind = oneOf(...Object.values(meshKinds))
const readRelayed = struct('header', { nodeId: id<NodeId>, header: anything })

export class Tunnels {
  readonly handlers: {
    readonly requests: Readonly<Record<string, RequestHandler>>
    readonly streams: Readonly<Record<string, StreamHandler>>
  }
  readonly #options: TunnelsOptions
  readonly #dialing = new Set<NodeId>()
  #trustedIds: TrustedIds = 'all'

  constructor(options: TunnelsOptions) {
    this.#options = options
    const call: RequestHandler['handle'] = async ({ nodeId }) => {
      this.checkSender(nodeId)
      this.adopt(await options.peers.dialPorts(nodeId))
      return {}
    }
    const ping: StreamHandler['handle'] = async (_peer, stream) => {
      if (!options.traffic.takesClients) throw restarting()
      stream.end()
    }
    const carry: StreamHandler = {
      from,
      handle: (peer, stream) => this.#carry(peer.nodeId, stream),
    }
    this.handlers = {
      requests: { [callKind]: { from, handle: call } },
      streams: {
        [meshKinds.ping]: { from, handle: ping },
        [meshKinds.connect]: carry,
        [meshKinds.datagrams]: carry,
      },
    }
  }

  setTrusted(trustedIds: TrustedIds): void {
    if (trustedIds === this.#trustedIds) return
    this.#trustedIds = trustedIds
    this.recheck()
  }

  /** Throws `permission-denied` unless the node may forward clients to other nodes. */
  checkSender(nodeId: NodeId): void {
    if (!this.#isTrusted(nodeId)) throw new CodedError('permission-denied', untrusted(nodeId))
  }

  /** Opens a tunnel to the node, or reports the failure to the traffic process. */
  want(nodeId: NodeId): void {
    const { traffic, log } = this.#options
    if (this.#dialing.has(nodeId)) return
    this.#dialing.add(nodeId)
    this.#dialOrCall(nodeId)
      .catch((error: unknown) => {
        traffic.front?.send({
          type: 'no-tunnel',
          nodeId,
          isRefused: !hasCode(error, 'unavailable', 'timeout'),
        })
        log('debug', 'mesh.no-line', { node: nodeId, reason: reasonOf(error) })
      })
      .finally(() => this.#dialing.delete(nodeId))
  }

  /** Passes a connection whose handshake is complete to the traffic process. */
  adopt({ stream, socket, proof, isDialer }: PortsConnection): void {
    const { trust, traffic, clock } = this.#options
    const { certificate, incarnation } = proof
    // Check the role again, because the member table may have changed since the handshake. A newly
    // joined node gets no tunnel until the member tables on both nodes list it.
    const role = trust.roleOf(certificate)
    const owner = traffic.front
    const isAllowed =
      (role === 'manager' || role === 'worker') && this.#isTrusted(certificate.nodeId)
    if (owner === undefined || !isAllowed) return stream.destroy()
    // The addresses are read first, because the socket loses its descriptor.
    const ends = endsOf(certificate.nodeId, socket)
    const tunnel = {
      id: Buffer.from(clock.randomBytes(8)).toString('hex'),
      isDialer,
      incarnation,
      certificate,
      ends,
    }
    const keys = stream.release()
    const fd = takeDescriptor(socket)
    owner.tunnels.set(tunnel.id, tunnel)
    owner.send({ type: 'tunnel', tunnel, ...keys }, [fd])
    closeFd(fd)
  }

  /** Ends the tunnels whose peers have authenticated with a key that no longer belongs to a member. */
  recheck(): void {
    const { trust } = this.#options
    this.#endWhere(({ certificate }) => {
      if (!this.#isTrusted(certificate.nodeId))
        return { reason: untrusted(certificate.nodeId), isSuperseded: false }
      if (trust.roleOf(certificate) !== undefined) return undefined
      // A tunnel gives a manager no more rights than a worker.
      if (trust.isDemoted?.(certificate) === true) return undefined
      const reason = `node ${certificate.nodeId} is no longer a member with that key`
      return { reason, isSuperseded: trust.isSuperseded?.(certificate) === true }
    })
  }

  /** Ends the tunnels that use an address which one of the two machines has lost. */
  drop(isStale: IsStale): void {
    this.#endWhere(({ ends }) =>
      isStale(ends) ? { reason: addressGone().message, isSuperseded: false } : undefined,
    )
  }

  /** Relays a stream from the traffic process to another node. */
  async relay(stream: MuxStream): Promise<void> {
    const kind = readKind(stream.kind, 'kind')
    const { nodeId, header } = readRelayed(stream.header)
    const onward = await this.#options.streams.open(nodeId, { kind, header, signal: stream.signal })
    onward.isLasting = kind === meshKinds.connect
    await joinStreams(stream, onward)
  }

  #isTrusted(nodeId: NodeId): boolean {
    return this.#trustedIds === 'all' || this.#trustedIds.includes(nodeId)
  }

  async #carry(senderId: NodeId, stream: MuxStream): Promise<void> {
    this.checkSender(senderId)
    const { front, takesClients } = this.#options.traffic
    if (front === undefined || !takesClients) throw restarting()
    stream.isLasting = stream.kind === meshKinds.connect
    await joinStreams(stream, front.openStream(stream.kind, stream.header))
  }

  /** If the node cannot be dialed but has a control connection, it is asked to dial this node. */
  async #dialOrCall(nodeId: NodeId): Promise<void> {
    const { peers } = this.#options
    this.checkSender(nodeId)
    try {
      this.adopt(await peers.dialPorts(nodeId))
    } catch (error) {
      if (!(error instanceof CodedError) || peers.peer(nodeId) === undefined) throw error
      await peers.request(nodeId, callKind, {}, { timeoutMs: callMsMax })
    }
  }

  #endWhere(
    judge: (
      tunnel: TunnelFacts,
    ) => { readonly reason: string; readonly isSuperseded: boolean } | undefined,
  ): void {
    for (const owner of this.#options.traffic.processes) {
      for (const [tunnelId, tunnel] of owner.tunnels) {
        const verdict = judge(tunnel)
        if (verdict !== undefined) owner.send({ type: 'end-tunnel', tunnelId, ...verdict })
      }
    }
  }
}

function untrusted(nodeId: NodeId): string {
  return `node ${nodeId} is not a trusted node`
}

function restarting(): CodedError {
  return new CodedError('unavailable', 'the node does not accept clients now')
}
