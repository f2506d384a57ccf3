// Decides how much of a disk copies and restores may use.

import type { StatsFs } from 'node:fs'

/** Returns the free space, and the part of it that copies leave to tasks and to the Raft log. */
export function spaceOf({ bavail, blocks, bsize }: Pick<StatsFs, 'bavail' | 'blocks' | 'bsize'>): {
  readonly freeBytes: number
  readonly reserveBytes: number
} {
  return {
    freeBytes: bavail * bsize,
    reserveBytes: Math.min(512 * 1024 * 1024, (blocks * bsize) / 20),
  }
}

/** Returns how large a job's temporary file may grow. A nearly full disk still allows a small one. */
export function temporaryBytesMax(disk: StatsFs): number {
  const { freeBytes, reserveBytes } = spaceOf(disk)
  return Math.max(freeBytes - reserveBytes, freeBytes / 4)
}
