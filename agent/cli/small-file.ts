// Reads small files into memory, such as files of variables, labels, keys or profiles. The size is
// limited because a mistyped path may refer to a disk image or an endless device.

import type { CliIo } from './cli-io.ts'
import { invalid } from './flags/invalid.ts'

/** The maximum size of a file that is read into memory. Handwritten files are never this large. */
const fileBytesMax = 4 * 1024 * 1024

/**
 * Reads a whole file. Throws `invalid-argument` if the file is too large, in addition to the errors
 * of `CliIo.readFile`.
 */
export async function readSmallFile(io: CliIo, path: string): Promise<Uint8Array> {
  const bytes = await io.readFile(path, fileBytesMax + 1)
  if (bytes.length <= fileBytesMax) return bytes
  throw invalid(`${path} has more than ${fileBytesMax} bytes: check that it is the right file`)
}
