// The data plane's counters of forwarded and dropped frames.

import type { Counters } from './plane.ts'

/** The number of drops for each reason. */
export type Drops = Record<string, number>

export function count(drops: Drops, reason: string, more = 1): void {
  drops[reason] = (drops[reason] ?? 0) + more
}

/**
 * Counts frames and bytes as the containers send and receive them, without the tunnel's overhead.
 */
export class TrafficCounters {
  sentPackets = 0
  sentBytes = 0
  receivedPackets = 0
  receivedBytes = 0
  readonly dropped: Drops = {}

  addReceived(bytes: number): void {
    this.receivedPackets++
    this.receivedBytes += bytes
  }
}

/** Returns a copy of the counters. */
export function countersOf(tally: TrafficCounters): Counters {
  return {
    sentPackets: tally.sentPackets,
    sentBytes: tally.sentBytes,
    receivedPackets: tally.receivedPackets,
    receivedBytes: tally.receivedBytes,
    dropped: { ...tally.dropped },
  }
}
