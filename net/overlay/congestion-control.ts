// Chooses the TCP congestion control algorithm for a connection.
//
//   cubic   Uses a third less CPU, because it passes 64 KB at a time to the network card. It treats
//           every loss as congestion, so it is very slow on a long, lossy path.
//   bbr     Paces packets at the measured rate, and tolerates loss.
//
// A connection starts with cubic, and switches to bbr if its path is long or lossy. It never
// switches back, because each switch discards the algorithm's measurements.

import type { TcpInfo } from '../linux/sockets/socket.ts'

/**
 * A round-trip time above this value means that the peer is not on the local network. At such a
 * distance, TCP's cubic congestion control would need seconds to recover from a lost packet.
 */
const longMs = 3
/** A sample counts as lossy if more than this fraction of its segments was lost. */
const lossyShare = 1 / 1_000
/**
 * The minimum number of TCP segments in a sample. A smaller sample is unreliable, because its loss
 * and round-trip time may be caused by busy nodes rather than by the network.
 */
const segmentsMin = 100
/**
 * The minimum interval between samples of packet loss. A transfer that starts quickly overflows a
 * network queue once, and the resulting loss can appear in two samples. Only three lossy samples in
 * a row show that the network path itself is lossy.
 */
const sampleMsMin = 200
const lossySamplesMax = 3

/** The accumulated samples of a connection. */
export interface PathSample {
  /** The time of the last sample. */
  readonly atMs: number
  readonly sent: number
  readonly lost: number
  /** The current number of consecutive lossy samples. */
  readonly lossy: number
}

export const noSamples: PathSample = { atMs: -Infinity, sent: 0, lost: 0, lossy: 0 }

/**
 * Takes a sample. Returns `before` unchanged if too little time has passed or too few segments were
 * sent.
 */
export function samplePath(info: TcpInfo, before: PathSample, nowMs: number): PathSample {
  const sent = info.sent - before.sent
  if (nowMs - before.atMs < sampleMsMin || sent < segmentsMin) return before
  // TCP also retransmits segments that were only reordered, as happens on a busy host. These
  // unnecessary retransmissions (`duplicates`) are not losses, so they are subtracted.
  const lost = info.retransmitted - info.duplicates
  const isLossy = lost - before.lost > sent * lossyShare
  const lossy = isLossy ? before.lossy + 1 : 0
  return { atMs: nowMs, sent: info.sent, lost, lossy }
}

export function needsBbr(info: TcpInfo, samples: PathSample): boolean {
  const isLong = info.sent >= segmentsMin && info.roundTripMsMin > longMs
  return isLong || samples.lossy >= lossySamplesMax
}
