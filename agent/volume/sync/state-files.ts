// Stores the small files in a round's state directory, and measures the free space of a disk.

import { readFileSync, statfsSync } from 'node:fs'
import { realDisk } from '../../storage/disk.ts'
import { replaceFile } from '../../storage/files.ts'

/** Returns undefined if the file is missing or damaged. The round then compares tags instead. */
export function loadJson<T>(path: string): T | undefined {
  try {
    return JSON.parse(readFileSync(path, 'utf8'))
  } catch {
    return undefined
  }
}

export function saveJson(path: string, value: unknown): Promise<void> {
  return replaceFile(realDisk, path, Buffer.from(JSON.stringify(value)))
}

/** Returns the free space, and the part of it that copies leave to tasks and to the Raft log. */
export function spaceOf(path: string): {
  readonly freeBytes: number
  readonly reserveBytes: number
} {
  const { bavail, blocks, bsize } = statfsSync(path)
  return {
    freeBytes: bavail * bsize,
    reserveBytes: Math.min(512 * 1024 * 1024, (blocks * bsize) / 20),
  }
}
