// The other nodes and their sessions, as the data plane's thread knows them: who is there, who shares a
// network with us, and which keys are in use with whom.

import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Memory } from '../native/memory.ts'
import type { Inbound } from './inbound.ts'
import type { AttachedNetwork } from './network.ts'
import type { PathManager } from './path-manager.ts'
import { OverlayPeer } from './peer.ts'
import type { HandshakeRoute, TaggedNode } from './plane-messages.ts'
import { OverlaySession, type SessionKeys } from './session.ts'
import { yieldsTo } from './session-choice.ts'

const peersMax = 4_096
const addressBytes = 32
/** Older sessions are kept for what is still under way, newer ones until they are confirmed. */
const sessionsMax = 4

export interface PeerTableOptions {
  readonly memory: Memory
  readonly ownId: string
  readonly networks: ReadonlyMap<number, AttachedNetwork>
  readonly paths: () => PathManager
  readonly inbound: () => Inbound
}

export class PeerTable {
  /** By their numbers in the forwarding tables; 0 is this node. */
  readonly byIndex: (OverlayPeer | undefined)[] = [undefined]
  /** By the number that we have given to each. */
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

  /** The peer of this id, made if there is none. Throws resource-exhausted. */
  take(id: string): OverlayPeer {
    const known = this.#byId.get(id)
    if (known !== undefined) return known
    const free = this.byIndex.indexOf(undefined, 1)
    const index = free === -1 ? this.byIndex.length : free
    if (index >= peersMax) throw new CodedError('resource-exhausted', `over ${peersMax} peers`)
    const addressAt = this.#addressesAt + index * addressBytes
    const peer = new OverlayPeer({ index, id, addressAt })
    this.byIndex[index] = peer
    this.#byId.set(id, peer)
    return peer
  }

  /** All nodes: who is not among them, or has another key, is cut off at once. */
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

  /** Handshakes with those that share a network with us are made before there is anything to send. */
  chooseNeighbors(nowMs: number): void {
    for (const peer of [...this.#byId.values()]) {
      peer.isNeighbor = false
      for (const { table } of this.#options.networks.values()) {
        if (table.hasOwner(peer.index)) peer.isNeighbor = true
      }
      this.#forgetUnused(peer)
    }
    this.#options.paths().wakeAtMs = nowMs
  }

  /** From now on nothing goes to it, and nothing of it is taken. */
  #disconnect(peer: OverlayPeer): void {
    for (const session of [...peer.sessions]) this.#endSession(peer, session)
    this.#options.paths().forget(peer)
    this.#byTag.delete(peer.tag)
    peer.node = undefined
    this.#forgetUnused(peer)
  }

  /** A peer goes when neither a node nor an endpoint needs it. */
  #forgetUnused(peer: OverlayPeer): void {
    if (peer.node !== undefined) return
    const { networks } = this.#options
    for (const { table } of networks.values()) if (table.hasOwner(peer.index)) return
    this.#byId.delete(peer.id)
    this.byIndex[peer.index] = undefined
  }

  // Sessions

  addSession(
    made: { readonly peer: string; readonly keys: SessionKeys; readonly route?: HandshakeRoute },
    nowMs: number,
  ): void {
    const peer = this.#byId.get(made.peer)
    // It may have been removed while the handshake was going on.
    if (peer?.node === undefined) return
    const { memory, paths } = this.#options
    const session = new OverlaySession(made.keys, { memory, nonceAt: this.#nonceAt, nowMs })
    peer.sessions.push(session)
    peer.handshakes++
    this.sessions.set(session.localIndex, { session, peer })
    this.#trimSessions(peer, session)
    // A first message may be an old one that somebody sends again: only who goes on with it counts.
    if (!session.isConfirmed) return
    this.confirm(peer, session, nowMs)
    paths().onSession(peer, made.route, nowMs)
  }

  #trimSessions(peer: OverlayPeer, newest: OverlaySession): void {
    while (peer.sessions.length > sessionsMax) {
      const oldest = peer.sessions.find((one) => one !== newest && one !== peer.current)
      if (oldest === undefined) return
      this.#endSession(peer, oldest)
    }
  }

  /** The peer has these keys too: from now on we encrypt with them, unless there are better ones. */
  confirm(peer: OverlayPeer, session: OverlaySession, nowMs: number): void {
    session.isConfirmed = true
    const rival = peer.current
    const isOwnIdSmaller = this.#options.ownId < peer.id
    if (rival !== undefined && yieldsTo(session, { rival, nowMs, isOwnIdSmaller })) return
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
