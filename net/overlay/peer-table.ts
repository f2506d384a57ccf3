// The data plane thread's table of other nodes. It tracks which nodes share a network with this
// node, and the sessions with each node.

import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Memory } from '../native/memory.ts'
import type { Inbound } from './inbound.ts'
import type { AttachedNetwork } from './network.ts'
import { keptNeighborsMax } from './path-demand.ts'
import type { PathManager } from './path-manager.ts'
import { OverlayPeer } from './peer.ts'
import type { HandshakeRoute, TaggedNode } from './plane-messages.ts'
import { keyMsMax, OverlaySession, type SessionKeys } from './session.ts'
import { keepsCurrentSession } from './session-choice.ts'

const peersMax = 4_096
const addressBytes = 32
/**
 * The maximum number of sessions kept per peer. Old sessions are kept to decrypt packets that are
 * still in flight, and new sessions are kept until the peer confirms them.
 */
const sessionsMax = 4

export interface PeerTableOptions {
  readonly memory: Memory
  readonly ownId: string
  readonly networks: ReadonlyMap<number, AttachedNetwork>
  readonly paths: () => PathManager
  readonly inbound: () => Inbound
}

export class PeerTable {
  /** The peers, indexed by their node number in the forwarding tables. Index 0 is this node. */
  readonly byIndex: (OverlayPeer | undefined)[] = [undefined]
  /** All sessions, keyed by their local index. */
  readonly sessions = new Map<
    number,
    { readonly session: OverlaySession; readonly peer: OverlayPeer }
  >()
  readonly #options: PeerTableOptions
  readonly #byId = new Map<string, OverlayPeer>()
  readonly #byTag = new Map<number, OverlayPeer>()
  readonly #addressesAt: number
  readonly #nonceAt: number

  constructor(options: PeerTableOptions) {
    this.#options = options
    this.#nonceAt = options.memory.take(16)
    this.#addressesAt = options.memory.take(peersMax * addressBytes)
  }

  all(): Iterable<OverlayPeer> {
    return this.#byId.values()
  }

  withId(id: string): OverlayPeer | undefined {
    return this.#byId.get(id)
  }

  withTag(tag: number): OverlayPeer | undefined {
    return this.#byTag.get(tag)
  }

  /**
   * Returns the peer with this ID, and creates the peer if necessary. Throws `resource-exhausted`
   * if the peer table is full.
   */
  take(id: string): OverlayPeer {
    const known = this.#byId.get(id)
    if (known !== undefined) return known
    const free = this.byIndex.indexOf(undefined, 1)
    const index = free === -1 ? this.byIndex.length : free
    if (index >= peersMax)
      throw new CodedError(
        'resource-exhausted',
        `the data plane supports at most ${peersMax} peers`,
      )
    const addressAt = this.#addressesAt + index * addressBytes
    const peer = new OverlayPeer({ index, id, addressAt })
    this.byIndex[index] = peer
    this.#byId.set(id, peer)
    return peer
  }

  /**
   * Replaces the list of nodes. A peer that is no longer listed, or whose key has changed, is
   * disconnected immediately.
   */
  setNodes(nodes: readonly TaggedNode[], nowMs: number): void {
    const wanted = new Set(nodes.map((node) => node.id as string))
    for (const peer of this.#byId.values()) {
      if (peer.node !== undefined && !wanted.has(peer.id)) this.#disconnect(peer)
    }
    for (const node of nodes) {
      if (node.id === this.#options.ownId) continue
      const known = this.#byId.get(node.id)
      if (known?.node !== undefined && !equal(known.node.key, node.key)) this.#disconnect(known)
      const peer = this.take(node.id)
      peer.tag = node.tag
      peer.node = node
      this.#byTag.set(node.tag, peer)
      this.#options.paths().setAddresses(peer, nowMs)
    }
    this.chooseNeighbors(nowMs)
  }

  /** Marks the peers that share a network with this node, and those whose paths are kept open. */
  chooseNeighbors(nowMs: number): void {
    for (const peer of [...this.#byId.values()]) {
      peer.isNeighbor = false
      for (const { table } of this.#options.networks.values()) {
        if (table.hasOwner(peer.index)) peer.isNeighbor = true
      }
      this.#forgetUnused(peer)
    }
    const peers = [...this.#byId.values()]
    const hasFew = peers.filter(({ isNeighbor }) => isNeighbor).length <= keptNeighborsMax
    for (const peer of peers) peer.isKept = hasFew ? peer.isNeighbor : peer.node?.isManager === true
    this.#options.paths().wakeAtMs = nowMs
  }

  /** Ends all sessions with the peer, so that nothing more is sent to it or accepted from it. */
  #disconnect(peer: OverlayPeer): void {
    for (const session of [...peer.sessions]) this.#endSession(peer, session)
    this.#options.paths().forget(peer)
    this.#byTag.delete(peer.tag)
    peer.node = undefined
    this.#forgetUnused(peer)
  }

  /** Removes a peer if it is not in the list of nodes and no network endpoint is located on it. */
  #forgetUnused(peer: OverlayPeer): void {
    if (peer.node !== undefined) return
    const { networks } = this.#options
    for (const { table } of networks.values()) if (table.hasOwner(peer.index)) return
    // The peer has been silent for as long as only its endpoints remained.
    this.#options.paths().forget(peer)
    this.#byId.delete(peer.id)
    this.byIndex[peer.index] = undefined
  }

  // Sessions

  addSession(
    made: { readonly peer: string; readonly keys: SessionKeys; readonly route?: HandshakeRoute },
    nowMs: number,
  ): void {
    const peer = this.#byId.get(made.peer)
    // The peer may have been removed during the handshake.
    if (peer?.node === undefined) return
    const { memory, paths } = this.#options
    const session = new OverlaySession(made.keys, { memory, nonceAt: this.#nonceAt, nowMs })
    peer.sessions.push(session)
    peer.handshakes++
    this.sessions.set(session.localIndex, { session, peer })
    this.#trimSessions(peer, session)
    // An attacker might have replayed the handshake request (hello). The responder therefore uses a
    // session only after the initiator has sent data in that session.
    if (!session.isConfirmed) return
    this.confirm(peer, session, nowMs)
    paths().onSession(peer, made.route, nowMs)
  }

  /** Frees expired keys, which no handshake replaces while a path is unused. */
  expireSessions(nowMs: number): void {
    for (const { peer, session } of this.sessions.values()) {
      if (nowMs - session.createdMs > keyMsMax) this.#endSession(peer, session)
    }
  }

  #trimSessions(peer: OverlayPeer, newest: OverlaySession): void {
    while (peer.sessions.length > sessionsMax) {
      const oldest = peer.sessions.find((one) => one !== newest && one !== peer.current)
      if (oldest === undefined) return
      this.#endSession(peer, oldest)
    }
  }

  /**
   * Records that the peer has this session's keys. This node encrypts with those keys from now on,
   * unless `keepsCurrentSession` decides to keep the session that is already in use.
   */
  confirm(peer: OverlayPeer, session: OverlaySession, nowMs: number): void {
    session.isConfirmed = true
    const rival = peer.current
    const isOwnIdSmaller = this.#options.ownId < peer.id
    if (rival !== undefined && keepsCurrentSession(session, { rival, nowMs, isOwnIdSmaller }))
      return
    peer.current = session
  }

  #endSession(peer: OverlayPeer, session: OverlaySession): void {
    this.sessions.delete(session.localIndex)
    peer.sessions.splice(peer.sessions.indexOf(session), 1)
    if (peer.current === session) peer.current = undefined
    this.#options.inbound().forget(session)
    session.free()
  }

  close(): void {
    for (const peer of [...this.#byId.values()]) this.#disconnect(peer)
  }
}
