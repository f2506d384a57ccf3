// Stores the small files in a round's state directory.

import { readFileSync } from 'node:fs'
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
