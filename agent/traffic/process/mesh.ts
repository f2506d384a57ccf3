// Reaches the tasks on other nodes, through a tunnel if possible, and otherwise through the agent.
//
//   no tunnel --a client arrives--> asked --the agent has dialed--> tunnel
//                  ^                  | fails
//                  '-- after a pause -'
//
// Clients wait for a tunnel that was asked for. They do not wait for a node that has already failed to
// provide one, unless that node was unreachable altogether or has only just lost its tunnel.

import type { NodeId } from '../../../core/base/id.ts'
import { webUiId } from '../../../core/object/domains/web-ui.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import type { Clock } from '../../base/clock.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import { createStreamDialer, pingMsMax } from './mesh-streams.ts'
import { createSilentNodes } from './silent-nodes.ts'
import type { TunnelPool } from './tunnel-pool.ts'

export interface MeshOptions {
  readonly tunnels: Pick<TunnelPool, 'tunnelTo'>
  readonly streams: Pick<NodeStreams, 'open'>
  /** Asks the agent for a tunnel. Returns false if that is not possible now. */
  readonly want: (nodeId: NodeId) => boolean
  readonly clock: Pick<Clock, 'after' | 'steadyMs' | 'sleep'>
}

/** The delay before redialing a node that did not respond. It may not accept incoming connections. */
const pauseMs = 3_000
/** The delay before redialing a node that rejected the tunnel, as older agents do. */
const refusedPauseMs = 60_000
/**
 * The failures of a node that had a tunnel cause no pause for this long. A change of its role or key makes
 * dials fail briefly, and a client that the agent relays would not survive the agent's next restart.
 */
const graceMs = 5_000
/** If the other node was to dial and no tunnel has arrived by then, it is asked again. */
const askedMsMax = 20_000
const pingCheckMs = 20

interface Wish {
  retryAtMs: number
  /** The clients that wait for the tunnel. It is undefined once the node has failed to provide one. */
  waiting: Set<() => void> | undefined
  isRefused: boolean
}

export class Mesh {
  readonly dialer: MeshDialer
  readonly #options: MeshOptions
  readonly #wishes = new Map<NodeId, Wish>()
  /** Has the nodes that had a tunnel. The value is infinite until their next failure. */
  readonly #graceEndsMs = new Map<NodeId, number>()

  constructor(options: MeshOptions) {
    const { tunnels, clock } = options
    const viaAgent = createStreamDialer(options)
    const responds = async (nodeId: NodeId): Promise<boolean> => {
      const answers = [this.#pingTunnel(nodeId), viaAgent.responds(nodeId)]
      return (await Promise.race(answers)) || (await Promise.all(answers)).includes(true)
    }
    this.#options = options
    this.dialer = {
      silentNodes: createSilentNodes({ responds, clock }),
      responds,
      tunnelTo: (nodeId) => {
        if (nodeId === webUiId) return undefined
        const tunnel = tunnels.tunnelTo(nodeId)
        if (tunnel === undefined || tunnel.isRetired) this.#want(nodeId)
        return tunnel
      },
      awaitTunnel: (nodeId, timeoutMs, onDone) => this.#await(nodeId, timeoutMs, onDone),
      connect: (to, request) =>
        viaAgent.connect(to, request).catch((error: unknown) => {
          const wish = this.#wishes.get(to.nodeId)
          if (wish?.isRefused === false && wish.waiting === undefined)
            void this.#forgetIfSilent(to.nodeId, viaAgent.responds)
          throw error
        }),
      datagrams: viaAgent.datagrams,
    }
  }

  noteTunnel(nodeId: NodeId): void {
    this.#graceEndsMs.set(nodeId, Infinity)
    this.#forget(nodeId)
  }

  #forget(nodeId: NodeId): void {
    const wish = this.#wishes.get(nodeId)
    this.#wishes.delete(nodeId)
    if (wish !== undefined) release(wish)
  }

  noteNoTunnel(nodeId: NodeId, isRefused: boolean): void {
    const wish = this.#wishes.get(nodeId)
    if (wish === undefined) return
    const nowMs = this.#options.clock.steadyMs()
    const graceEndMs = Math.min(this.#graceEndsMs.get(nodeId) ?? -Infinity, nowMs + graceMs)
    if (nowMs < graceEndMs) {
      this.#graceEndsMs.set(nodeId, graceEndMs)
      return this.#forget(nodeId)
    }
    this.#graceEndsMs.delete(nodeId)
    wish.retryAtMs = nowMs + (isRefused ? refusedPauseMs : pauseMs)
    wish.isRefused = isRefused
    release(wish)
  }

  /** Discards the tunnel requests that were sent to an agent that has disconnected. */
  reset(): void {
    for (const nodeId of [...this.#wishes.keys()]) this.#forget(nodeId)
  }

  #want(nodeId: NodeId): void {
    const { clock, want } = this.#options
    const [wish, nowMs] = [this.#wishes.get(nodeId), clock.steadyMs()]
    if (nowMs < (wish?.retryAtMs ?? 0) || !want(nodeId)) return
    const retryAtMs = nowMs + askedMsMax
    if (wish === undefined)
      this.#wishes.set(nodeId, { retryAtMs, waiting: new Set(), isRefused: false })
    else wish.retryAtMs = retryAtMs
  }

  #await(nodeId: NodeId, timeoutMs: number, onDone: () => void): boolean {
    const wish = this.#wishes.get(nodeId)
    if (wish?.waiting === undefined) return false
    const cancel = this.#options.clock.after(timeoutMs, () => release(wish))
    wish.waiting.add(() => {
      cancel()
      onDone()
    })
    return true
  }

  /** When such a node returns, as after a restart, its first clients should get a tunnel. */
  async #forgetIfSilent(
    nodeId: NodeId,
    responds: (nodeId: NodeId) => Promise<boolean>,
  ): Promise<void> {
    if (!(await responds(nodeId))) this.#forget(nodeId)
  }

  /** A tunnel also responds while the agent of either node is away. */
  async #pingTunnel(nodeId: NodeId): Promise<boolean> {
    const { tunnels, clock } = this.#options
    const tunnel = tunnels.tunnelTo(nodeId)
    if (tunnel === undefined) return false
    const { heard } = tunnel
    tunnel.ping()
    for (
      let waitedMs = 0;
      waitedMs < pingMsMax && tunnel.heard === heard;
      waitedMs += pingCheckMs
    ) {
      if (tunnels.tunnelTo(nodeId) === undefined) return false
      await clock.sleep(pingCheckMs)
    }
    return tunnel.heard !== heard
  }
}

function release(wish: Wish): void {
  const { waiting = [] } = wish
  wish.waiting = undefined
  for (const resume of waiting) resume()
}
