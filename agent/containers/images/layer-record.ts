// Defines and reads layer records. A record contains a layer's tar headers and padding. Instead of
// each file's content, it contains a reference to the unpacked file. From the record and the
// unpacked files, the exact archive can be rebuilt for `image save` and for other nodes. Keeping
// the archive itself would double the disk usage.
//
//   frame: length, 4 | zstd of     rows:  1 | length, 4 | raw bytes of the archive
//                                         2 | length, 4 | path | size, 8
//
// An archive that contains the same file twice cannot be rebuilt from the unpacked files. In that
// case `isWhole` is false and the archive itself is kept.

import { readFile } from 'node:fs/promises'
import { zstdDecompressSync } from 'node:zlib'
import { CodedError } from '../../../core/base/error.ts'

/** The names of the entries in a layer's directory. */
export const layerParts = {
  /** The unpacked files, which overlayfs mounts. */
  files: 'fs',
  record: 'record',
  /**
   * The layer's original archive. It is kept only if it cannot be rebuilt from the saved tar
   * headers and the unpacked files.
   */
  archive: 'archive',
  /**
   * The list of directories whose owner and permissions must still be copied from lower layers (see
   * implied-directories.ts).
   */
  implied: 'implied',
} as const

export const kinds = { rest: 1, content: 2 } as const

/** One segment of the archive, which is either raw bytes or a reference to an unpacked file. */
export type RecordRow =
  | { readonly type: 'rest'; readonly bytes: Uint8Array }
  /** Each character of the path represents one byte (latin1). */
  | { readonly type: 'content'; readonly path: string; readonly size: number }

/**
 * Reads a layer record, which describes how to rebuild a layer's tar archive. Yields the segments
 * of the archive in order. Throws `damaged-data`.
 */
export async function* readLayerRecord(path: string): AsyncGenerator<RecordRow> {
  const file = await readFile(path)
  for (let at = 0; at < file.length; ) {
    const length = file.readUInt32LE(at)
    const frame = zstdDecompressSync(file.subarray(at + 4, at + 4 + length))
    at += 4 + length
    for (let row = 0; row < frame.length; ) {
      const kind = frame[row]
      const end = row + 5 + frame.readUInt32LE(row + 1)
      const body = frame.subarray(row + 5, end)
      row = end
      if (kind === kinds.rest) yield { type: 'rest', bytes: body }
      else if (kind === kinds.content) {
        const size = Number(body.readBigUInt64LE(body.length - 8))
        yield { type: 'content', path: body.toString('latin1', 0, body.length - 8), size }
      } else
        throw new CodedError(
          'damaged-data',
          `${path} contains an unknown entry; load the image again`,
        )
    }
  }
}
