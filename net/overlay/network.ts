// The state of one overlay network in the data plane thread: its TAP device, forwarding table,
// flood limit and counters.

import { ForwardingTable } from './forwarding-table.ts'
import type { PlaneNetwork } from './plane.ts'
import { TrafficCounters } from './tally.ts'

/** The rate and the burst size allowed for broadcast and multicast frames from local containers. */
const floodPerSecond = 2_000
const floodBurst = 500

export class AttachedNetwork {
  readonly vni: number
  readonly fd: number
  readonly name: string
  readonly table: ForwardingTable
  readonly tally = new TrafficCounters()
  /** The last iteration of the thread's event loop that read frames from this network. */
  lastTurn = 0
  #budget = floodBurst
  #budgetMs = 0

  constructor(network: PlaneNetwork) {
    this.vni = network.vni
    this.fd = network.tap.fd
    this.name = network.tap.name
    this.table = new ForwardingTable(network.guarded)
  }

  /**
   * Applies the rate limit for broadcast and multicast frames. Takes a token from the token bucket,
   * and reports whether another frame is allowed to go to all peers.
   */
  mayFlood(nowMs: number): boolean {
    const more = ((nowMs - this.#budgetMs) * floodPerSecond) / 1000
    this.#budget = Math.min(floodBurst, this.#budget + more)
    this.#budgetMs = nowMs
    if (this.#budget < 1) return false
    this.#budget--
    return true
  }
}

/**
 * The location in memory of a frame that was read from a TAP device. The frame's virtio_net_hdr is
 * stored immediately before it.
 */
export interface OutboundFrame {
  readonly network: AttachedNetwork
  readonly at: number
  readonly length: number
}
