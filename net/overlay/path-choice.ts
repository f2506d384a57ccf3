// Pure rules for choosing the path to a peer. Among the paths that respond to pings, direct UDP is
// preferred to a TCP connection, and TCP is preferred to a relay.
//
//   down --pong--> up --4 unanswered pings--> down
//
// The current path is pinged often enough to detect a failure within a few seconds. Better paths
// are pinged periodically, so that they are used as soon as they work.
//
// On a metered link, a peer without traffic is quiet. Its path is only kept open in NATs, and is
// checked when traffic resumes.

import type { PathKind } from './plane.ts'
import { piecesMax } from './wire.ts'

/** The kinds of path, best first. */
const pathsByPreference: readonly PathKind[] = ['udp', 'tcp', 'relay']

/** The state of one path (UDP, TCP or relay) to one peer. */
export interface PathState {
  readonly kind: PathKind
  /** The time of the last pong, or -Infinity if there has been none. */
  readonly pongMs: number
  readonly pingMs: number
  /** The number of pings since the last pong. */
  readonly unanswered: number
}

export function newPathState(kind: PathKind): PathState {
  return { kind, pongMs: Number.NEGATIVE_INFINITY, pingMs: Number.NEGATIVE_INFINITY, unanswered: 0 }
}

export function pinged(path: PathState, nowMs: number): PathState {
  return { ...path, pingMs: nowMs, unanswered: path.unanswered + 1 }
}

export function ponged(path: PathState, nowMs: number): PathState {
  return { ...path, pongMs: nowMs, unanswered: 0 }
}

/** Marks a path as down, for example because its connection has closed. */
export function broken(path: PathState): PathState {
  return { ...path, pongMs: Number.NEGATIVE_INFINITY }
}

/** A path counts as down after this many unanswered pings. */
const unansweredMax = 4

export function isUp(path: PathState): boolean {
  return path.pongMs > Number.NEGATIVE_INFINITY && path.unanswered < unansweredMax
}

/** Returns the best path that is up, or undefined if all paths are down. */
export function choosePath(paths: readonly PathState[]): PathKind | undefined {
  return pathsByPreference.find((kind) => paths.some((path) => path.kind === kind && isUp(path)))
}

const retryMs = 500
const busyMs = 250
const idleMs = 10_000
const upgradeMs = 5_000
const retryMsMax = 8_000
/** A peer on a metered link becomes quiet after this time without traffic. */
export const quietAfterMs = 15_000
/** Many NATs forget a UDP flow after 30 s. */
export const quietPingMs = 25_000
/** This is longer than `quietPingMs`, so that a node which answers pings sends nothing else. */
export const quietKeepaliveMs = 27_000
export const quietUpgradeMs = 120_000

/**
 * Returns the time of the path's next ping. `isBusy` means that frames were sent since the last
 * ping, so loss should be measured more often. Paths that are worse than the current path are not
 * pinged.
 */
export function nextPingMs(
  path: PathState,
  use: {
    readonly current: PathKind | undefined
    readonly isBusy: boolean
    readonly isQuiet?: boolean
  },
): number {
  const { current, isBusy, isQuiet = false } = use
  if (current !== undefined && isWorse(path.kind, current)) return Number.POSITIVE_INFINITY
  if (path.kind === current) {
    if (path.unanswered > 0) return path.pingMs + retryMs
    if (isQuiet) return path.pingMs + quietPingMs
    return path.pingMs + (isBusy ? busyMs : idleMs)
  }
  if (current !== undefined) return path.pingMs + (isQuiet ? quietUpgradeMs : upgradeMs)
  const waits = Math.max(0, path.unanswered - unansweredMax)
  return path.pingMs + Math.min(retryMsMax, retryMs * 2 ** Math.min(waits, 10))
}

/** Reports whether `kind` is less preferred than `than`. */
function isWorse(kind: PathKind, than: PathKind): boolean {
  return pathsByPreference.indexOf(kind) > pathsByPreference.indexOf(than)
}

/**
 * The IP packet sizes that path MTU discovery tries, largest first. They cover the common tunnel
 * overheads.
 */
export const pathMtus: readonly number[] = [
  ...[8_950, 1_500, 1_492, 1_472, 1_450, 1_420, 1_400, 1_360, 1_320, 1_280],
]

/** Returns the next smaller size in `pathMtus`. */
export function shorterMtu(mtu: number): number {
  return pathMtus.find((size) => size < mtu) ?? 1_280
}

/**
 * Returns the number of datagrams that one encrypted message (group) should span, given a loss rate
 * between 0 and 1. If one datagram is lost, the whole message is lost, so messages get smaller as
 * loss increases.
 */
export function groupPiecesAt(loss: number): number {
  if (loss <= 0.002) return piecesMax
  if (loss <= 0.005) return 8
  return loss <= 0.02 ? 4 : 2
}

/**
 * Updates the moving average of the loss rate with a new sample. In the sample, `sent` datagrams
 * were sent and `received` of them arrived.
 */
export function nextLoss(
  loss: number,
  { sent, received }: { sent: number; received: number },
): number {
  if (sent <= 0) return loss
  const seen = Math.min(1, Math.max(0, 1 - received / sent))
  // A sample with few datagrams gets a small weight in the moving average.
  const weight = Math.min(0.5, sent / 2_000)
  return loss * (1 - weight) + seen * weight
}
