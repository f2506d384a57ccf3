// Which TCP congestion control is good for the path under a connection.
//
//   cubic   a third less of the processor: it hands 64 KB to the card and is done. A lost segment is a
//           full queue to it, so on a long path that loses some it hardly moves
//   bbr     sends at the rate that it has measured, by a timer, and bears loss
//
// A connection begins with cubic and takes bbr when its path turns out to be long or to lose, until it
// ends: taking turns, each undoing what the other has measured, would be the worst.

import type { TcpInfo } from '../linux/sockets/socket.ts'

/** Longer than a building or a town: cubic would need seconds to recover from a loss. */
const longMs = 3
/** One segment in so many is lost. */
const lossyShare = 1 / 1_000
/** Fewer segments say nothing: not of loss, nor of length, when both ends were at other work. */
const segmentsMin = 100
/**
 * A connection that begins fast overfills a queue once, which two samples may show, this far apart; a
 * path that loses does so again.
 */
const sampleMsMin = 200
const lossySamplesMax = 3

/** What the samples of a connection have shown so far. */
export interface PathSample {
  /** When the last sample was taken. */
  readonly atMs: number
  readonly sent: number
  readonly lost: number
  /** Lossy ones in a row, until now. */
  readonly lossy: number
}

export const noSamples: PathSample = { atMs: -Infinity, sent: 0, lost: 0, lossy: 0 }

/** One more sample; too soon after the last one, or with too little sent since, it is none. */
export function samplePath(info: TcpInfo, before: PathSample, nowMs: number): PathSample {
  const sent = info.sent - before.sent
  if (nowMs - before.atMs < sampleMsMin || sent < segmentsMin) return before
  // A segment that was only overtaken, as on a busy host, is sent again too.
  const lost = info.retransmitted - info.duplicates
  const isLossy = lost - before.lost > sent * lossyShare
  const lossy = isLossy ? before.lossy + 1 : 0
  return { atMs: nowMs, sent: info.sent, lost, lossy }
}

export function needsBbr(info: TcpInfo, samples: PathSample): boolean {
  const isLong = info.sent >= segmentsMin && info.roundTripMsMin > longMs
  return isLong || samples.lossy >= lossySamplesMax
}
