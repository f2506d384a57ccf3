// Measures and describes the progress of an image transfer, so that pulls, pushes and copies between
// nodes look alike everywhere.

import { formatBytes } from './wording.ts'

export interface TransferProgress {
  readonly doneBytes: number
  readonly totalBytes?: number | undefined
  /** True if `totalBytes` omits layers whose sizes are not known yet. */
  readonly isTotalPartial?: boolean | undefined
  readonly bytesPerSecond?: number | undefined
}

/**
 * Formats progress as "12 MB of 200 MB from n1 at 1.5 MB/s". `peer` names the other side together
 * with its preposition, such as "from docker.io" or "to n1".
 */
export function formatTransfer(progress: TransferProgress, peer: string): string {
  const { doneBytes, totalBytes = 0, isTotalPartial, bytesPerSecond } = progress
  const bound = isTotalPartial === true ? 'at least ' : ''
  const total = totalBytes === 0 ? '' : ` of ${bound}${formatSize(totalBytes)}`
  const rate = bytesPerSecond === undefined ? '' : ` at ${formatSize(bytesPerSecond)}/s`
  return `${formatSize(doneBytes)}${total} ${peer}${rate}`
}

/** Adds a decimal place to a few megabytes, where rounding would hide most of a change. */
function formatSize(bytes: number): string {
  return bytes >= 999.5e3 && bytes < 9.95e6 ? `${(bytes / 1e6).toFixed(1)} MB` : formatBytes(bytes)
}

/** The period over which a rate is averaged. Docker reports its progress in steps of up to 512 kB. */
const windowMs = 15_000
const sampleGapMsMin = 500

/** Takes a running count of bytes, and returns the bytes per second once they can be measured. */
export type RateMeter = (doneBytes: number, nowMs: number) => number | undefined

/** Creates a meter. The first count is only a baseline, so resumed bytes do not raise the rate. */
export function createRateMeter(): RateMeter {
  let samples: readonly { readonly doneBytes: number; readonly atMs: number }[] = []
  return (doneBytes, nowMs) => {
    // A lower count means that the transfer has started again.
    if (doneBytes < (samples.at(-1)?.doneBytes ?? 0)) samples = []
    const lastOld = samples.findLastIndex(({ atMs }) => nowMs - atMs >= windowMs)
    if (lastOld > 0) samples = samples.slice(lastOld)
    if (nowMs - (samples.at(-1)?.atMs ?? -Infinity) >= sampleGapMsMin) {
      samples = [...samples, { doneBytes, atMs: nowMs }]
    }
    const [first] = samples
    if (first === undefined || nowMs - first.atMs < sampleGapMsMin) return undefined
    return Math.round(((doneBytes - first.doneBytes) * 1000) / (nowMs - first.atMs))
  }
}
