// Reads and writes local image archives for `image push` and `stack save`. Archives are read with the code of
// the built-in image store, and written in the format of `docker save`, which every engine can
// load.

import { statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { constants, createGzip, createZstdCompress } from 'node:zlib'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { parseJson } from '../../core/base/loose-json.ts'
import { codeOf, describeErrorCode } from '../../core/base/system-faults.ts'
import { digestOf } from '../base/sha256.ts'
import type { ImageArchives } from '../cli/cli-io.ts'
import { readArchive } from '../containers/images/image-archive.ts'
import { parseImageDocument } from '../containers/images/image-config.ts'
import { writeArchive } from '../containers/images/image-save.ts'
import { platformOf } from '../containers/images/platform.ts'
import { spoolUnnamed } from '../containers/images/spool.ts'
import type { FileRange } from '../containers/images/unpack.ts'
import { compressionOf, headOf, readRange } from '../containers/images/unpacked.ts'
import { openTemporary } from './temporary-file.ts'

/**
 * The fastest compression levels are used, because stronger compression would often take longer
 * than sending the extra bytes.
 */
const quickest = {
  gzip: () => createGzip({ level: 1 }),
  zstd: () => createZstdCompress({ params: { [constants.ZSTD_c_compressionLevel]: 1 } }),
}

export const imageArchives: ImageArchives = {
  open: async (source, { machine, needless = new Set() }) => {
    const isNeeded = (name: string): boolean =>
      !needless.has(`sha256:${/[a-f0-9]{64}/.exec(name)?.[0]}`)
    const { archive, close } = await fileOf(source, isNeeded)
    try {
      const { architecture } = platformOf({ platform: { architecture: machine } })
      const found = await readArchive(archive, architecture || undefined)
      const images = found.map(({ source: config, references, layers }) => {
        const { diffIds } = parseImageDocument(Buffer.from(config).toString('utf8'))
        if (diffIds.length !== layers.length) {
          const text = `the archive has ${layers.length} layers of the image ${references[0] ?? ''}, but the image configuration lists ${diffIds.length}`
          throw new CodedError('invalid-argument', text)
        }
        return {
          source: config,
          references,
          layers: diffIds.map((diffId, at) => layerOf(diffId, layers[at])),
        }
      })
      return { images, close }
    } catch (error) {
      close()
      throw error
    }
  },

  fetch: async (image) => (await import('./engine-layers.ts')).fetchLayers(image),
  prepare: async (image, signal) =>
    (await import('./engine-layers.ts')).prepareLayers(image, signal),

  write: (images, without) =>
    writeArchive(
      images.map(({ source, references, layers }) => ({
        id: digestOf(source),
        source,
        names: references,
        layers,
      })),
      without,
    ),

  identify: ({ source }) => ({
    id: digestOf(source),
    architecture: platformOf({ platform: parseJson(Buffer.from(source).toString('utf8')) })
      .architecture,
  }),

  keyOf: ({ source, references, layers }, without) => {
    const sizes = layers.map(({ diffId, archiveBytes }) => (without.has(diffId) ? 0 : archiveBytes))
    return digestOf(Buffer.from(JSON.stringify([digestOf(source), references, sizes]))).slice(7)
  },

  pack: async function* (bytes, form) {
    const packed = quickest[form]()
    const plain = Readable.from(bytes, { objectMode: false })
    plain.on('error', (error) => packed.destroy(error))
    try {
      yield* plain.pipe(packed)
    } finally {
      plain.destroy()
      packed.destroy()
    }
  },
}

function layerOf(diffId: string, range: FileRange | undefined) {
  if (range === undefined) {
    throw new CodedError('invalid-argument', `the archive lacks the layer ${diffId}`)
  }
  return { diffId, archiveBytes: range.size, content: () => readRange(range) }
}

/**
 * Returns the source as a seekable file. An uncompressed regular file is read in place, and any
 * other source is first copied to a temporary file.
 */
async function fileOf(
  source: string | AsyncIterable<Uint8Array>,
  isNeeded: (name: string) => boolean,
): Promise<{ readonly archive: FileRange; readonly close: () => void }> {
  const name = source === '-' ? 'standard input' : source
  try {
    let stream = source === '-' ? process.stdin : source
    if (typeof stream === 'string') {
      const stat = statSync(stream)
      const archive = { path: stream, offset: 0, size: stat.size }
      const isPlain = stat.isFile() && compressionOf(await headOf(archive)) === undefined
      if (isPlain) return { archive, close: () => undefined }
      stream = readRange({ ...archive, size: stat.isFile() ? stat.size : Infinity })
    }
    return await spoolUnnamed(stream, openTemporary, isNeeded)
  } catch (error) {
    const errno = codeOf(error)
    if (errno === 'ENOSPC' || errno === 'EDQUOT') {
      const text = `not enough space for the image in ${tmpdir()}: free some space, or set TMPDIR to another directory`
      throw new CodedError('invalid-argument', text)
    }
    const { path } = error as { readonly path?: unknown }
    if (typeof path === 'string' && path.startsWith(join(tmpdir(), 'skep-'))) {
      const text = `cannot write a temporary copy of the image to ${tmpdir()} (${reasonOf(error)}): set TMPDIR to another directory`
      throw new CodedError('invalid-argument', text, { cause: error })
    }
    const words = error instanceof CodedError ? undefined : describeErrorCode(errno)
    if (words === undefined || typeof name !== 'string') throw error
    throw new CodedError('invalid-argument', `open ${name}: ${words}`)
  }
}
