// Reads text files that may be missing or inaccessible, such as the kernel's files in /proc and
// /sys.

import { readFileSync } from 'node:fs'

/** Returns the file's text, or '' if the file cannot be read. */
export function readTextIfAny(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}
