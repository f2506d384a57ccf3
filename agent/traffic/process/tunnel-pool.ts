// Holds the open tunnels of the routing mesh. A tunnel is one connection to another node that runs
// tasks behind this node's published ports, and carries the traffic of all clients
// (net/balance/mesh/tunnel.ts). The agent makes the handshake and decides whom to trust (../tunnels.ts).
// The dialing node closes a tunnel that has been idle for a minute.
//
// A tunnel that has fallen silent gets no new clients, but its TCP clients wait for the end of a
// dropout (net/cluster/dropout-guard.ts).
//
// Both nodes use a tunnel, regardless of which node dialed. If both nodes dial concurrently, both
// tunnels are used.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { Ingress } from '../../../net/balance/ingress.ts'
import { IngressTunnel } from '../../../net/balance/mesh/tunnel.ts'
import { tryRelayTools } from '../../../net/balance/relay-tools.ts'
import { DropoutGuard, dropoutMsMax } from '../../../net/cluster/dropout-guard.ts'
import { hasAes } from '../../../net/linux/features.ts'
import { closeFd } from '../../../net/native/ffi.ts'
import type { Clock } from '../../base/clock.ts'
import type { TunnelFacts, TunnelOrder } from '../messages.ts'

export interface TunnelPoolOptions {
  /** Returns the component that delivers clients to this node's tasks. */
  readonly ingress: () => Pick<Ingress, 'carryStream' | 'carryFlow'>
  readonly onClosed: (tunnelId: string) => void
  /** The other node uses a superseded tunnel for new clients until it gets another one. */
  readonly onSuperseded: (nodeId: NodeId) => void
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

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
 * tunnels can exist that were opened with other keys or by earlier processes. Each tunnel uses 1 MB of memory.
 */
const tunnelsOfNodeMax = 6
/** How long existing clients may keep using a tunnel after the other node has rotated its key. */
const supersededMs = 60_000

/** A tunnel and the counters of its periodic checks. */
interface PooledTunnel {
  readonly tunnel: IngressTunnel
  readonly facts: TunnelFacts
  readonly nodeId: NodeId
  readonly fd: number
  readonly guard: DropoutGuard
  /** The tunnel's count of reads (`tunnel.heard`) at the last check. */
  heard: number
  silentChecks: number
  idleChecks: number
  supersededAtMs: number | undefined
}

export class TunnelPool {
  readonly #options: TunnelPoolOptions
  readonly #all = new Set<PooledTunnel>()
  /** The tunnel that new clients use for each node. */
  readonly #current = new Map<NodeId, PooledTunnel>()
  readonly #hasAes = hasAes()
  #cancelCheck: (() => void) | undefined

  constructor(options: TunnelPoolOptions) {
    this.#options = options
  }

  /** Returns the tunnel for new clients. A retired tunnel is used only as a last resort. */
  tunnelTo(nodeId: NodeId): IngressTunnel | undefined {
    const current = this.#current.get(nodeId)
    if (current?.tunnel.isRetired === true) this.#choose(nodeId)
    return this.#current.get(nodeId)?.tunnel
  }

  facts(): readonly TunnelFacts[] {
    return [...this.#all].map(({ facts }) => facts)
  }

  /** Takes ownership of the descriptor. */
  adopt({ tunnel: facts, rest, sendKey, receiveKey }: TunnelOrder, fd: number): void {
    const { ingress, clock, log, onClosed } = this.#options
    const tools = tryRelayTools()
    if (tools === undefined) {
      closeFd(fd)
      return onClosed(facts.id)
    }
    const {
      isDialer,
      ends: { nodeId },
    } = facts
    const tunnel = new IngressTunnel({
      tools,
      fd,
      rest,
      sendKey,
      receiveKey,
      isDialer,
      hasAes: this.#hasAes,
      onOpen: (from, id, to) => ingress().carryStream(from, id, to),
      onOpenFlow: (from, id, to) => ingress().carryFlow(from, id, to),
      onClosed: (_tunnel, error) => this.#forget(pooled, error),
    })
    const guard = new DropoutGuard(clock.steadyMs())
    const counts = { heard: 0, silentChecks: 0, idleChecks: 0, supersededAtMs: undefined }
    const pooled: PooledTunnel = { tunnel, facts, nodeId, fd, guard, ...counts }
    this.#makeRoom(pooled)
    this.#all.add(pooled)
    this.#current.set(nodeId, pooled)
    log('debug', 'mesh.line', { node: nodeId, isDialer })
    this.#scheduleCheck()
    tunnel.start()
  }

  /** Closes a tunnel. If the peer has only rotated its key, existing clients may finish first. */
  end(
    tunnelId: string,
    { reason, isSuperseded }: { readonly reason: string; readonly isSuperseded: boolean },
  ): void {
    const pooled = [...this.#all].find(({ facts }) => facts.id === tunnelId)
    if (pooled === undefined) return
    if (!isSuperseded) return pooled.tunnel.close(lost(reason))
    if (pooled.supersededAtMs !== undefined) return
    pooled.supersededAtMs = this.#options.clock.steadyMs()
    this.#choose(pooled.nodeId)
    if (!this.#current.has(pooled.nodeId)) this.#options.onSuperseded(pooled.nodeId)
  }

  /** Asks the other nodes to send their new clients through other tunnels. */
  retire(): void {
    for (const { tunnel } of [...this.#all]) if (!tunnel.isRetired) tunnel.retire()
  }

  close(): void {
    this.#cancelCheck?.()
    this.#cancelCheck = undefined
    for (const { tunnel } of [...this.#all]) tunnel.close()
  }

  #forget(pooled: PooledTunnel, error: CodedError | undefined): void {
    this.#all.delete(pooled)
    this.#choose(pooled.nodeId)
    this.#options.onClosed(pooled.facts.id)
    const isBroken = hasCode(error, 'bad-request', 'resource-exhausted')
    this.#options.log(isBroken ? 'warn' : 'debug', 'mesh.line-closed', {
      node: pooled.nodeId,
      reason: error?.message ?? 'good-bye',
    })
  }

  /** Closes the least used tunnel if the node has too many, and tests those of its earlier agents. */
  #makeRoom({ nodeId, facts }: PooledTunnel): void {
    const ofNode = [...this.#all].filter((each) => each.nodeId === nodeId)
    if (ofNode.length >= tunnelsOfNodeMax) {
      const [least] = ofNode.toSorted((a, b) => a.tunnel.streamCount - b.tunnel.streamCount)
      least?.tunnel.close(
        lost(`node ${nodeId} has more than ${tunnelsOfNodeMax} connections with this node`),
      )
    }
    // A tunnel survives a restart of the agent. After a reboot, the ping is answered with a reset.
    for (const old of ofNode) if (old.facts.incarnation !== facts.incarnation) old.tunnel.ping()
  }

  /** Chooses the newest tunnel that can take clients, and prefers one that is not retired. */
  #choose(nodeId: NodeId): void {
    const usable = [...this.#all].filter((one) => one.nodeId === nodeId && takesClients(one))
    const best = usable.findLast(({ tunnel }) => !tunnel.isRetired) ?? usable.at(-1)
    if (best === undefined) this.#current.delete(nodeId)
    else this.#current.set(nodeId, best)
  }

  #scheduleCheck(): void {
    const { clock } = this.#options
    if (this.#cancelCheck !== undefined || this.#all.size === 0) return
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
    const { tunnel, facts, nodeId, supersededAtMs } = pooled
    pooled.silentChecks = tunnel.heard !== pooled.heard || wasStopped ? 0 : pooled.silentChecks + 1
    pooled.heard = tunnel.heard
    pooled.idleChecks = tunnel.streamCount === 0 ? pooled.idleChecks + 1 : 0
    const nowMs = this.#options.clock.steadyMs()
    pooled.guard.check(pooled.fd, nowMs)
    if (takesClients(pooled) && !this.#current.has(nodeId)) this.#current.set(nodeId, pooled)
    if (pooled.silentChecks >= silentChecksMax) {
      this.#choose(nodeId)
      tunnel.endFlows()
      const silentMs = pooled.silentChecks * checkMs
      if (tunnel.streamCount === 0 || silentMs >= dropoutMsMax) {
        return tunnel.close(lost(`nothing received for ${silentMs / 1_000} s`))
      }
    }
    if (pooled.silentChecks >= silentChecksToPing) tunnel.ping()
    const isOver = nowMs - (supersededAtMs ?? Number.POSITIVE_INFINITY) >= supersededMs
    const isUnused = facts.isDialer && pooled.idleChecks >= idleChecksMax
    if (isOver || isUnused) tunnel.close()
  }
}

function takesClients({ silentChecks, supersededAtMs }: PooledTunnel): boolean {
  return silentChecks < silentChecksMax && supersededAtMs === undefined
}

function lost(message: string): CodedError {
  return new CodedError('unavailable', message)
}
