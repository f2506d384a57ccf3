// Manages the tunnels of the routing mesh. A tunnel is one connection to another node that runs
// tasks behind this node's published ports. The tunnel carries the traffic of all clients, and uses
// system calls directly (net/balance/mesh/tunnel.ts). Clients never wait for a tunnel. While no
// tunnel is open, they use multiplexer streams (ingress-mesh.ts).
//
//   none --a client arrives--> dialing --> open --idle for a minute, or timeout--> none
//                                 |  ^
//                            fails|  |after a pause
//                                 v  |
//                       ask the other node to dial
//
// A tunnel that has fallen silent gets no new clients, but its TCP clients wait for the end of a
// dropout (net/cluster/dropout-guard.ts).
//
// Both nodes use a tunnel, regardless of which node dialed. If both nodes dial concurrently, both
// tunnels are used.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Ingress } from '../../net/balance/ingress.ts'
import { IngressTunnel } from '../../net/balance/mesh/tunnel.ts'
import { type RelayTools, tryRelayTools } from '../../net/balance/relay-tools.ts'
import type { RequestHandler } from '../../net/cluster/connection.ts'
import { DropoutGuard, dropoutMsMax } from '../../net/cluster/dropout-guard.ts'
import {
  addressGone,
  type ConnectionEnds,
  endsOf,
  type IsStale,
} from '../../net/cluster/open-connections.ts'
import type { Peers, PortsConnection } from '../../net/cluster/peers.ts'
import { hasAes } from '../../net/linux/features.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'
import type { TrustPolicy } from '../../net/secure/handshake.ts'
import type { Clock } from '../base/clock.ts'

export interface IngressConnections {
  /**
   * Returns the open tunnel to the node. If there is none, it starts dialing and returns undefined.
   */
  readonly tunnelTo: (nodeId: NodeId) => IngressTunnel | undefined
  /** Accepts a tunnel connection that another node has dialed. */
  readonly adopt: (connection: PortsConnection) => void
  /** Checks the open tunnels against the member table after the table has changed. */
  readonly recheck: () => void
  /** Closes the tunnels that use an address which one of the two machines has lost. */
  readonly drop: (isStale: IsStale) => void
  readonly handlers: { readonly requests: Readonly<Record<string, RequestHandler>> }
  readonly close: () => void
}

export interface IngressConnectionsOptions {
  readonly peers: Pick<Peers, 'dialPorts' | 'request' | 'peer'>
  readonly trust: TrustPolicy
  /** Returns the component that delivers clients to this node's tasks. */
  readonly ingress: () => Pick<Ingress, 'carryStream' | 'carryFlow'>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

const callKind = 'mesh.call'
const callMsMax = 10_000
/**
 * The delay before redialing a node that did not respond. The node may be starting, or may not
 * accept incoming connections.
 */
const pauseMs = 3_000
/** The delay before redialing a node that rejected the tunnel, as older agents do. */
const refusedPauseMs = 60_000
const checkMs = 2_000
/**
 * A tunnel is pinged after this many periodic checks (4 s in total) have found no incoming data.
 * After 12 s without data, it is kept only for its TCP clients. Other connections between nodes use the same
 * timeouts.
 */
const silentChecksToPing = 2
const silentChecksMax = 6
/**
 * A tunnel is closed if it has had no client for this many periodic checks, which is one minute in
 * total. The node that dialed the tunnel closes it.
 */
const idleChecksMax = 30
/**
 * The maximum number of tunnels to one node. Each of the two nodes can dial one tunnel, and more
 * tunnels can exist that were opened with other keys. Each tunnel uses 1 MB of memory.
 */
const tunnelsOfNodeMax = 6
/** How long existing clients may keep using a tunnel after the other node has rotated its key. */
const supersededMs = 60_000

/** Creates the tunnel manager. It dials a node only when a client needs to reach that node. */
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
    drop: (isStale) => pool.drop(isStale),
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

/**
 * Opens tunnels to other nodes when clients of published ports need to reach those nodes. The
 * dialer makes one attempt at a time for each node, and pauses after a failure.
 */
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

  /**
   * Dials the other node. If that fails but a control connection to the other node exists, asks the
   * other node to dial this node instead.
   */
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

/** A tunnel and the counters of its periodic checks. */
interface PooledTunnel {
  readonly tunnel: IngressTunnel
  readonly connection: PortsConnection
  readonly nodeId: NodeId
  readonly ends: ConnectionEnds
  readonly fd: number
  readonly guard: DropoutGuard
  /** The tunnel's count of reads (`tunnel.heard`) at the last check. */
  heard: number
  silentChecks: number
  idleChecks: number
  supersededAtMs: number | undefined
}

/** The set of open tunnels. */
class TunnelPool {
  readonly #options: IngressConnectionsOptions
  readonly #all = new Set<PooledTunnel>()
  /** The tunnel that new clients use for each node. */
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
    // Check the role again, because the member table may have changed since the handshake. A newly
    // joined node gets no tunnel until the member tables on both nodes list it.
    const role = this.#options.trust.roleOf(proof.certificate)
    const isMember = role === 'manager' || role === 'worker'
    if (this.#isClosed || tools === undefined || !isMember) return stream.destroy()
    const { nodeId } = proof.certificate
    // The addresses are read first, because the tunnel takes the descriptor from the socket.
    const ends = endsOf(nodeId, connection.socket)
    const { tunnel, fd } = this.#open(connection, {
      tools,
      onClosed: (error) => this.#forget(pooled, error),
    })
    const guard = new DropoutGuard(this.#options.clock.steadyMs())
    const counts = { heard: 0, silentChecks: 0, idleChecks: 0, supersededAtMs: undefined }
    const pooled: PooledTunnel = { tunnel, connection, nodeId, ends, fd, guard, ...counts }
    this.#makeRoom(pooled)
    this.#all.add(pooled)
    this.#current.set(nodeId, pooled)
    this.#options.log('debug', 'mesh.line', { node: nodeId, isDialer })
    this.#scheduleCheck()
    tunnel.start()
  }

  /**
   * Closes a tunnel if its peer authenticated with a key that no longer belongs to a cluster
   * member. If the peer has only rotated its key, existing clients are allowed to finish first.
   */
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
      // Existing clients keep using this tunnel until they finish. New clients use a tunnel with
      // the new key.
      pooled.supersededAtMs ??= clock.steadyMs()
      this.#replace(pooled)
    }
  }

  drop(isStale: IsStale): void {
    for (const { tunnel, ends } of [...this.#all]) if (isStale(ends)) tunnel.close(addressGone())
  }

  close(): void {
    this.#isClosed = true
    this.#cancelCheck?.()
    for (const { tunnel } of [...this.#all]) tunnel.close()
  }

  #open(
    { stream, socket, isDialer }: PortsConnection,
    { tools, onClosed }: { readonly tools: RelayTools; readonly onClosed: OnClosed },
  ): Pick<PooledTunnel, 'tunnel' | 'fd'> {
    const { rest, sendKey, receiveKey } = stream.release()
    const fd = takeDescriptor(socket)
    const tunnel = new IngressTunnel({
      tools,
      fd,
      rest,
      sendKey,
      receiveKey,
      isDialer,
      hasAes: this.#hasAes,
      onOpen: (from, id, to) => this.#options.ingress().carryStream(from, id, to),
      onOpenFlow: (from, id, to) => this.#options.ingress().carryFlow(from, id, to),
      onClosed: (_tunnel, error) => onClosed(error),
    })
    return { tunnel, fd }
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

  /**
   * Closes the tunnels that were opened before the node's agent last restarted. Also closes the
   * oldest tunnel if the node has too many.
   */
  #makeRoom({ nodeId, connection }: PooledTunnel): void {
    const ofNode = [...this.#all].filter((each) => each.nodeId === nodeId)
    if (ofNode.length >= tunnelsOfNodeMax) {
      ofNode[0]?.tunnel.close(
        lost(`node ${nodeId} has more than ${tunnelsOfNodeMax} connections with this node`),
      )
    }
    for (const old of ofNode) {
      if (old.connection.proof.incarnation === connection.proof.incarnation) continue
      old.tunnel.close(lost(`node ${nodeId} has restarted`))
    }
  }

  /**
   * Stops using this tunnel for new clients, and switches to another tunnel to the same node if
   * there is one.
   */
  #replace(pooled: PooledTunnel): void {
    const { nodeId } = pooled
    if (this.#current.get(nodeId) !== pooled) return
    const other = [...this.#all].find(
      (one) => one !== pooled && one.nodeId === nodeId && takesClients(one),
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
      // If this process was suspended, data from other nodes may have arrived without being read.
      // The tunnels are therefore not counted as silent in this check.
      const wasStopped = clock.steadyMs() - dueAtMs > checkMs
      for (const pooled of [...this.#all]) this.#check(pooled, wasStopped)
      this.#scheduleCheck()
    })
  }

  #check(pooled: PooledTunnel, wasStopped: boolean): void {
    const { tunnel, connection, nodeId, supersededAtMs } = pooled
    pooled.silentChecks = tunnel.heard !== pooled.heard || wasStopped ? 0 : pooled.silentChecks + 1
    pooled.heard = tunnel.heard
    pooled.idleChecks = tunnel.streamCount === 0 ? pooled.idleChecks + 1 : 0
    const nowMs = this.#options.clock.steadyMs()
    pooled.guard.check(pooled.fd, nowMs)
    if (takesClients(pooled) && !this.#current.has(nodeId)) this.#current.set(nodeId, pooled)
    if (pooled.silentChecks >= silentChecksMax) {
      this.#replace(pooled)
      tunnel.endFlows()
      const silentMs = pooled.silentChecks * checkMs
      if (tunnel.streamCount === 0 || silentMs >= dropoutMsMax) {
        return tunnel.close(lost(`nothing received for ${silentMs / 1_000} s`))
      }
    }
    if (pooled.silentChecks >= silentChecksToPing) tunnel.ping()
    const isOver = nowMs - (supersededAtMs ?? Number.POSITIVE_INFINITY) >= supersededMs
    const isUnused = connection.isDialer && pooled.idleChecks >= idleChecksMax
    if (isOver || isUnused) tunnel.close()
  }
}

function takesClients({ silentChecks, supersededAtMs }: PooledTunnel): boolean {
  return silentChecks < silentChecksMax && supersededAtMs === undefined
}

type OnClosed = (error: CodedError | undefined) => void

function lost(message: string): CodedError {
  return new CodedError('unavailable', message)
}
