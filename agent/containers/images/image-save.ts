// Writes images in the format of `docker save`, for users and for other nodes.
//
//   HEX.json   HEX/layer.tar ...   manifest.json     a shared layer is stored only once
//
// A layer's archive is rebuilt from two sources: the layer's record (see layer-record.ts) and the
// layer's unpacked files. The result is identical to the original archive, so it matches the digest
// in the image configuration.

import { constants } from 'node:fs'
import { open } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { exists } from '../../base/async-files.ts'
import { layerParts, readLayerRecord } from './layer-record.ts'
import { paddingOf } from './tar/tar-reader.ts'
import { tarEnd, tarFile, tarHeader } from './tar/tar-writer.ts'
import { unpacked } from './unpacked.ts'

export interface SavedImage {
  readonly id: string
  /** The exact bytes of the image configuration. */
  readonly source: Uint8Array
  /** The image's tags, such as "nginx:1.27". */
  readonly names: readonly string[]
  /** The layers, lowest first. */
  readonly layers: readonly SavedLayer[]
}

export interface SavedLayer {
  readonly diffId: string
  /** The uncompressed size of the layer's archive. */
  readonly archiveBytes: number
  readonly content: () => AsyncIterable<Uint8Array>
}

const chunkBytes = 256 * 1024

/**
 * Yields an archive of the images. Layers whose digests are in `without` are listed in the
 * manifest, but their content is omitted because the receiver already has it.
 */
export async function* writeArchive(
  images: readonly SavedImage[],
  without: ReadonlySet<string> = new Set(),
): AsyncGenerator<Uint8Array> {
  const done = new Set(without)
  for (const { id, source, layers } of images) {
    yield tarFile(`${id.slice(7)}.json`, source)
    for (const layer of layers) {
      if (done.has(layer.diffId)) continue
      done.add(layer.diffId)
      yield tarHeader({ type: 'file', path: layerName(layer), size: layer.archiveBytes })
      yield* layer.content()
      yield Buffer.alloc(paddingOf(layer.archiveBytes))
    }
  }
  const manifest = images.map(({ id, names, layers }) => ({
    Config: `${id.slice(7)}.json`,
    RepoTags: names.length === 0 ? null : names,
    Layers: layers.map(layerName),
  }))
  yield tarFile('manifest.json', Buffer.from(JSON.stringify(manifest)))
  yield tarEnd
}

function layerName({ diffId }: SavedLayer): string {
  return `${diffId.slice(7)}/layer.tar`
}

/**
 * Rebuilds a layer's original uncompressed archive from the layer's directory. Throws `damaged-data`
 * if a file has been truncated.
 */
export async function* layerArchive(directory: string): AsyncGenerator<Uint8Array> {
  const kept = `${directory}/${layerParts.archive}`
  if (await exists(kept)) {
    yield* unpacked({ path: kept, offset: 0, size: Infinity })
    return
  }
  for await (const row of readLayerRecord(`${directory}/${layerParts.record}`)) {
    if (row.type === 'rest') yield row.bytes
    else yield* fileContent(`${directory}/${layerParts.files}/${row.path}`, row.size)
  }
}

async function* fileContent(path: string, size: number): AsyncGenerator<Uint8Array> {
  if (size === 0) return
  const file = await open(Buffer.from(path, 'latin1'), constants.O_RDONLY | constants.O_NOFOLLOW)
  try {
    for (let left = size; left > 0; ) {
      const { bytesRead, buffer } = await file.read(Buffer.alloc(Math.min(left, chunkBytes)))
      if (bytesRead === 0) {
        throw new CodedError('damaged-data', `${path} was truncated: it should have ${size} bytes`)
      }
      left -= bytesRead
      yield buffer.subarray(0, bytesRead)
    }
  } finally {
    await file.close()
  }
}
