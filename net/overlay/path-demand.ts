// Pure rules for how much a node spends on the path to a peer. A node with few neighbors keeps a path
// to each of them. A node with many keeps only the paths to the managers, through which every other
// node can reach it, and opens the other paths on demand.
//
//   closed --frame--> open --30 s without frames--> passive --12 s without any message--> closed
//
// The two nodes need not agree. A passive path answers pings, and a closed path keeps its keys until
// they expire, so any message from the peer opens it again.

import type { OverlayPeer } from './peer.ts'

/** A node with more neighbors than this opens its paths on demand. */
export const keptNeighborsMax = 10
export const unusedAfterMs = 30_000
/** This is longer than the interval between the pings of a peer that keeps the path. */
export const unheardAfterMs = 12_000
/** A frame waits this long for its path, which is enough for three handshakes over a satellite link. */
export const openingMsMax = 5_000

/**
 *   full       The path is opened, watched with pings and improved.
 *   search     The peer has stopped responding, and therefore gets no traffic. Rare handshakes find it again.
 *   broadcast  The path is only opened, because one broadcast concerns all neighbors.
 *   none       This node only responds.
 */
export type Demand = 'full' | 'search' | 'broadcast' | 'none'

export function demandFor(peer: OverlayPeer, isRelay: boolean, nowMs: number): Demand {
  if (isPermanent(peer, isRelay) || nowMs - peer.neededMs < unusedAfterMs) return 'full'
  if (peer.isSought) return 'search'
  return nowMs - peer.floodedMs < openingMsMax ? 'broadcast' : 'none'
}

/**
 * Reports whether the path stays open without traffic. That includes every path that a node has opened
 * to a relay, because the relay may be unable to open it from its side.
 */
export function isPermanent(peer: OverlayPeer, isRelay: boolean): boolean {
  if (peer.isKept) return true
  return peer.node?.isManager === true ? peer.handshakes > 0 : isRelay && peer.hasPath
}

/**
 * Searches for all neighbors once one of them is silent and no manager responds. This node has then
 * probably lost its uplink, and would otherwise spend a failed connection on each neighbor to find
 * that out. The search ends when a manager returns, because the managers know which nodes are down.
 */
export class OutageSearch {
  #isActive = false

  /** Returns true if the demand for some peers has changed. */
  follow(peers: readonly OverlayPeer[]): boolean {
    const hasRelay = peers.some((peer) => peer.node?.isManager === true && peer.hasPath)
    const isActive = !hasRelay && peers.some((peer) => peer.isSilent && !peer.isKept)
    if (isActive === this.#isActive) return false
    this.#isActive = isActive
    for (const peer of peers) peer.isSought = isActive && peer.isNeighbor && !peer.hasPath
    return true
  }
}
