// What the data plane counts: frames that passed, and what was dropped and why.

import type { Counters } from './plane.ts'

/** Reason -> how many. */
export type Drops = Record<string, number>

export function count(drops: Drops, reason: string, more = 1): void {
  drops[reason] = (drops[reason] ?? 0) + more
}

/** Frames and their bytes, as containers sent and receive them. */
export class Tally {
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

/** A copy to hand out. */
export function countersOf(tally: Tally): Counters {
  return {
    sentPackets: tally.sentPackets,
    sentBytes: tally.sentBytes,
    receivedPackets: tally.receivedPackets,
    receivedBytes: tally.receivedBytes,
    dropped: { ...tally.dropped },
  }
}
