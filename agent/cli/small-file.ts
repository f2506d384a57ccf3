// Files that a command reads whole: variables, labels, keys, profiles. A wrong path may lead to a disk image, or to a
// device without an end.

import type { CliIo } from './cli-io.ts'
import { invalid } from './flags/invalid.ts'

/** More than this is no file that people write. */
const fileBytesMax = 4 * 1024 * 1024

/** Throws invalid-argument for one that is too large, and as `CliIo.readFile`. */
export async function readSmallFile(io: CliIo, path: string): Promise<Uint8Array> {
  const bytes = await io.readFile(path, fileBytesMax + 1)
  if (bytes.length <= fileBytesMax) return bytes
  throw invalid(`${path} has more than ${fileBytesMax} bytes: check that it is the right file`)
}
