// Ingress connections: for each node whose tasks our published ports lead to, one connection that carries
// their clients by system calls alone (net/balance/mesh/tunnel.ts). Nobody waits for one: until it stands, and
// where there can be none, clients go by the multiplexer's streams (ingress-mesh.ts).
//
//   none --a client comes--> dialing --> stands --no client for a minute, silence--> none
//                               |  ^
//                          fails|  |after a pause
//                               v  |
//                        asks the node to dial us
//
// Both nodes use it, whoever has dialed. Should both dial at once, both connections serve.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Ingress } from '../../net/balance/ingress.ts'
import { IngressTunnel } from '../../net/balance/mesh/tunnel.ts'
import { type RelayTools, tryRelayTools } from '../../net/balance/relay-tools.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import type { Peers, PortsConnection } from '../../net/cluster/peers.ts'
import { hasAes } from '../../net/linux/features.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'
import type { TrustPolicy } from '../../net/secure/handshake.ts'
import type { Clock } from '../base/clock.ts'

export interface IngressConnections {
  /** The tunnel to the node, if one stands; if none does, one is dialed. */
  readonly tunnelTo: (nodeId: NodeId) => IngressTunnel | undefined
  /** Another node has dialed one. */
  readonly adopt: (connection: PortsConnection) => void
  /** The member table has changed. */
  readonly recheck: () => void
  readonly handlers: { readonly requests: Readonly<Record<string, RequestHandler>> }
  readonly close: () => void
}

export interface IngressConnectionsOptions {
  readonly peers: Pick<Peers, 'dialPorts' | 'request' | 'peer'>
  readonly trust: TrustPolicy
  /** It has the tasks of this node. */
  readonly ingress: () => Pick<Ingress, 'carryStream' | 'carryFlow'>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

const callKind = 'mesh.call'
const callMsMax = 10_000
/** Between two tries, if nobody answered: it may be starting, or sit where nobody can call. */
const pauseMs = 3_000
/** The same if somebody did, who knows no such connections: an older agent. */
const refusedPauseMs = 60_000
const checkMs = 2_000
/** Checks without a byte until a ping, and until the tunnel is given up: 4 s and 12 s, as peers do. */
const silentChecksToPing = 2
const silentChecksMax = 6
/** Checks without a client until the dialer closes it: a minute. */
const idleChecksMax = 30
/** With one node: each side may have dialed one, and one more under another key. Each takes 1 MB. */
const tunnelsOfNodeMax = 6
/** So long may clients go on whose tunnel is under a key that its holder has changed. */
const supersededMs = 60_000

/** Nothing is dialed until a client comes. */
export function createIngressConnections(options: IngressConnectionsOptions): IngressConnections {
  const { peers } = options
  const pool = new TunnelPool(options)
  const dialer = new TunnelDialer(options, async (nodeId) => {
    pool.adopt(await peers.dialPorts(nodeId))
  })
  return {
    tunnelTo: (nodeId) => {
      const tunnel = pool.tunnelTo(nodeId)
      if (tunnel === undefined && !pool.isClosed) dialer.want(nodeId)
      return tunnel
    },
    adopt: (connection) => pool.adopt(connection),
    recheck: () => pool.recheck(),
    handlers: {
      requests: {
        [callKind]: {
          from: ['manager', 'worker'],
          handle: async (peer) => {
            await dialer.dial(peer.nodeId)
            return {}
          },
        },
      },
    },
    close: () => pool.close(),
  }
}

/** Dials nodes that clients want to go to: one attempt at a time for each, and a pause after a failed one. */
class TunnelDialer {
  readonly dial: (nodeId: NodeId) => Promise<void>
  readonly #options: IngressConnectionsOptions
  readonly #dialing = new Set<NodeId>()
  readonly #retryAtMs = new Map<NodeId, number>()

  constructor(options: IngressConnectionsOptions, dial: (nodeId: NodeId) => Promise<void>) {
    this.#options = options
    this.dial = dial
  }

  want(nodeId: NodeId): void {
    const { clock, log } = this.#options
    if (this.#dialing.has(nodeId) || clock.steadyMs() < (this.#retryAtMs.get(nodeId) ?? 0)) return
    if (tryRelayTools() === undefined) return
    this.#dialing.add(nodeId)
    this.#dialOrCall(nodeId)
      .then(() => this.#retryAtMs.delete(nodeId))
      .catch((error: unknown) => {
        const isUnanswered = hasCode(error, 'unavailable', 'timeout')
        const waitMs = isUnanswered ? pauseMs : refusedPauseMs
        this.#retryAtMs.set(nodeId, clock.steadyMs() + waitMs)
        log('debug', 'mesh.no-line', { node: nodeId, reason: reasonOf(error) })
      })
      .finally(() => this.#dialing.delete(nodeId))
  }

  /** A node that cannot be dialed may be connected with us all the same, and can dial once more. */
  async #dialOrCall(nodeId: NodeId): Promise<void> {
    const { peers } = this.#options
    try {
      await this.dial(nodeId)
    } catch (error) {
      if (!(error instanceof CodedError) || peers.peer(nodeId) === undefined) throw error
      await peers.request(nodeId, callKind, {}, { timeoutMs: callMsMax })
    }
  }
}

/** A tunnel with what the checks count on it. */
interface PooledTunnel {
  readonly tunnel: IngressTunnel
  readonly connection: PortsConnection
  readonly nodeId: NodeId
  /** What `tunnel.heard` was at the last check. */
  heard: number
  silentChecks: number
  idleChecks: number
  supersededAtMs: number | undefined
}

/** The tunnels that stand. */
class TunnelPool {
  readonly #options: IngressConnectionsOptions
  readonly #all = new Set<PooledTunnel>()
  /** Where new clients go. */
  readonly #current = new Map<NodeId, PooledTunnel>()
  readonly #hasAes = hasAes()
  #cancelCheck: (() => void) | undefined
  #isClosed = false

  constructor(options: IngressConnectionsOptions) {
    this.#options = options
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  tunnelTo(nodeId: NodeId): IngressTunnel | undefined {
    return this.#current.get(nodeId)?.tunnel
  }

  adopt(connection: PortsConnection): void {
    const { stream, proof, isDialer } = connection
    const tools = tryRelayTools()
    // The table may be another than at the handshake. A newcomer's clients wait until all tables have it.
    const role = this.#options.trust.roleOf(proof.certificate)
    const isMember = role === 'manager' || role === 'worker'
    if (this.#isClosed || tools === undefined || !isMember) return stream.destroy()
    const { nodeId } = proof.certificate
    const tunnel = this.#open(connection, {
      tools,
      onClosed: (error) => this.#forget(pooled, error),
    })
    const counts = { heard: 0, silentChecks: 0, idleChecks: 0, supersededAtMs: undefined }
    const pooled: PooledTunnel = { tunnel, connection, nodeId, ...counts }
    this.#makeRoom(pooled)
    this.#all.add(pooled)
    this.#current.set(nodeId, pooled)
    this.#options.log('debug', 'mesh.line', { node: nodeId, isDialer })
    this.#scheduleCheck()
    tunnel.start()
  }

  /** Tunnels under keys that are no longer a member's are closed; under a former key they may end. */
  recheck(): void {
    const { trust, clock } = this.#options
    for (const pooled of [...this.#all]) {
      const { tunnel, connection, nodeId } = pooled
      const { certificate } = connection.proof
      if (trust.roleOf(certificate) !== undefined) continue
      if (trust.isSuperseded?.(certificate) !== true) {
        tunnel.close(lost(`node ${nodeId} is no longer a member with that key`))
        continue
      }
      // Its clients may end; new ones go by a tunnel under the new key.
      pooled.supersededAtMs ??= clock.steadyMs()
      this.#replace(pooled)
    }
  }

  close(): void {
    this.#isClosed = true
    this.#cancelCheck?.()
    for (const { tunnel } of [...this.#all]) tunnel.close()
  }

  #open(
    { stream, socket, isDialer }: PortsConnection,
    { tools, onClosed }: { readonly tools: RelayTools; readonly onClosed: OnClosed },
  ): IngressTunnel {
    const { rest, sendKey, receiveKey } = stream.release()
    return new IngressTunnel({
      tools,
      fd: takeDescriptor(socket),
      rest,
      sendKey,
      receiveKey,
      isDialer,
      hasAes: this.#hasAes,
      onOpen: (from, id, to) => this.#options.ingress().carryStream(from, id, to),
      onOpenFlow: (from, id, to) => this.#options.ingress().carryFlow(from, id, to),
      onClosed: (_tunnel, error) => onClosed(error),
    })
  }

  #forget(pooled: PooledTunnel, error: CodedError | undefined): void {
    this.#all.delete(pooled)
    this.#replace(pooled)
    const isBroken = hasCode(error, 'bad-request', 'resource-exhausted')
    this.#options.log(isBroken ? 'warn' : 'debug', 'mesh.line-closed', {
      node: pooled.nodeId,
      reason: error?.message ?? 'good-bye',
    })
  }

  /** Closes what a new tunnel makes useless: those of an earlier process of the node, and the oldest of many. */
  #makeRoom({ nodeId, connection }: PooledTunnel): void {
    const ofNode = [...this.#all].filter((each) => each.nodeId === nodeId)
    if (ofNode.length >= tunnelsOfNodeMax) {
      ofNode[0]?.tunnel.close(
        lost(`node ${nodeId} has more than ${tunnelsOfNodeMax} connections with this node`),
      )
    }
    for (const old of ofNode) {
      if (old.connection.proof.incarnation === connection.proof.incarnation) continue
      old.tunnel.close(lost(`node ${nodeId} has started again`))
    }
  }

  /** New clients go by another tunnel to the same node, if both have dialed one. */
  #replace(pooled: PooledTunnel): void {
    const { nodeId } = pooled
    if (this.#current.get(nodeId) !== pooled) return
    const other = [...this.#all].find(
      (one) => one !== pooled && one.nodeId === nodeId && one.supersededAtMs === undefined,
    )
    if (other === undefined) this.#current.delete(nodeId)
    else this.#current.set(nodeId, other)
  }

  #scheduleCheck(): void {
    const { clock } = this.#options
    if (this.#cancelCheck !== undefined || this.#all.size === 0 || this.#isClosed) return
    const dueAtMs = clock.steadyMs() + checkMs
    this.#cancelCheck = clock.after(checkMs, () => {
      this.#cancelCheck = undefined
      // If we ourselves were stopped, what the others have sent still lies in our sockets.
      const wasStopped = clock.steadyMs() - dueAtMs > checkMs
      for (const pooled of [...this.#all]) this.#check(pooled, wasStopped)
      this.#scheduleCheck()
    })
  }

  #check(pooled: PooledTunnel, wasStopped: boolean): void {
    const { tunnel, connection, supersededAtMs } = pooled
    pooled.silentChecks = tunnel.heard !== pooled.heard || wasStopped ? 0 : pooled.silentChecks + 1
    pooled.heard = tunnel.heard
    pooled.idleChecks = tunnel.streamCount === 0 ? pooled.idleChecks + 1 : 0
    if (pooled.silentChecks >= silentChecksMax) {
      return tunnel.close(lost(`nothing received for ${(silentChecksMax * checkMs) / 1_000} s`))
    }
    if (pooled.silentChecks >= silentChecksToPing) tunnel.ping()
    const nowMs = this.#options.clock.steadyMs()
    const isOver = nowMs - (supersededAtMs ?? Number.POSITIVE_INFINITY) >= supersededMs
    const isUnused = connection.isDialer && pooled.idleChecks >= idleChecksMax
    if (isOver || isUnused) tunnel.close()
  }
}

type OnClosed = (error: CodedError | undefined) => void

function lost(message: string): CodedError {
  return new CodedError('unavailable', message)
}
