// Reads single layers of Docker's images. Docker exports only whole images, so an image is exported
// to a temporary file, which all concurrent transfers of that image share.

import { rm } from 'node:fs/promises'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { digestOf } from '../../base/sha256.ts'
import { manifestsIn, readArchive } from '../images/image-archive.ts'
import { parseImageDocument } from '../images/image-config.ts'
import type { SavedLayer } from '../images/image-save.ts'
import { isProofOf } from '../images/manifest-chain.ts'
import { spool } from '../images/spool.ts'
import type { FileRange } from '../images/unpack.ts'
import { compressionOf, headOf, unpacked } from '../images/unpacked.ts'
import type { ExportedImage } from '../neighbor-images.ts'
import type { DockerClient } from './docker-client.ts'

/** The search for layers inspects at most this many images, starting with the newest. */
const inspectionsMax = 200

interface SharedExport {
  readonly path: string
  readonly ending: AbortController
  readonly result: Promise<Pick<ExportedImage, 'source' | 'layers'> & { archive: FileRange }>
  users: number
}

export class DockerLayers {
  readonly #client: DockerClient
  readonly #newPath: () => Promise<string>
  /** The open exports, by image ID. */
  readonly #exports = new Map<string, SharedExport>()

  constructor(client: DockerClient, newPath: () => Promise<string>) {
    this.#client = client
    this.#newPath = newPath
  }

  /** Exports an image. `digest` is the digest by which the image was requested. Throws `disk-full`. */
  async export(
    name: string,
    { digest, signal }: { readonly digest?: string | undefined; readonly signal: AbortSignal },
  ): Promise<ExportedImage> {
    const { id, diffIds } = await this.#inspect(name, signal)
    const path = await this.#newPath()
    const ending = new AbortController()
    const shared = this.#exports.get(id) ?? {
      path,
      ending,
      result: this.#save(id, path, ending.signal),
      users: 0,
    }
    this.#exports.set(id, shared)
    shared.users += 1
    const close = (): void => {
      if (--shared.users > 0) return
      this.#exports.delete(id)
      shared.ending.abort()
      shared.result.finally(() => rm(shared.path, { force: true })).catch(() => undefined)
    }
    try {
      const { source, layers, archive } = await untilAborted(shared.result, signal)
      const named = digest === digestOf(source) ? undefined : digest
      const chain =
        named === undefined ? undefined : await manifestsIn(archive, named).catch(() => undefined)
      const hasManifest = isProofOf(chain, digestOf(source))
      return { source, layers, hasManifest, manifests: chain?.documents ?? [], close }
    } catch (error) {
      close()
      if (diffIds.length > 0 || !hasCode(error, 'engine')) throw error
      const text =
        'Docker cannot export an image without layers; add a file to the image, or push it to a registry'
      throw new CodedError('engine', text, { cause: error })
    }
  }

  /** Returns the layers of Docker's images, lowest first, by image ID. */
  async list(signal: AbortSignal): Promise<ReadonlyMap<string, readonly string[]>> {
    const all = list(await this.#client.call({ method: 'GET', path: '/images/json' }, signal))
    const found = new Map<string, readonly string[]>()
    for (const row of all.slice(0, inspectionsMax)) {
      try {
        const { id, diffIds } = await this.#inspect(text(record(row)['Id']), signal)
        found.set(id, diffIds)
      } catch (error) {
        if (!hasCode(error, 'not-found', 'engine')) throw error
      }
    }
    return found
  }

  async #inspect(name: string, signal: AbortSignal): Promise<{ id: string; diffIds: string[] }> {
    const path = `/images/${encodeURIComponent(name)}/json`
    const json = record(await this.#client.call({ method: 'GET', path }, signal))
    return { id: text(json['Id']), diffIds: list(record(json['RootFS'])['Layers']).map(text) }
  }

  async #save(id: string, path: string, signal: AbortSignal): SharedExport['result'] {
    const request = { method: 'GET', path: `/images/${encodeURIComponent(id)}/get` } as const
    const { body } = await this.#client.stream(request, signal)
    const archive = await spool(body, path, { isPlain: true, signal })
    const [image] = await readArchive(archive)
    if (image === undefined) throw new CodedError('engine', `Docker exported nothing for ${id}`)
    const { diffIds } = parseImageDocument(Buffer.from(image.source).toString('utf8'))
    const layers: SavedLayer[] = []
    for (const [at, diffId] of diffIds.entries()) {
      const range = image.layers[at]
      if (range === undefined) throw new CodedError('engine', `Docker did not export ${diffId}`)
      layers.push({ diffId, archiveBytes: await plainSize(range), content: () => unpacked(range) })
    }
    return { source: image.source, layers, archive }
  }
}

/** Returns the uncompressed size. containerd's image store keeps layers as a registry sent them. */
async function plainSize(range: FileRange): Promise<number> {
  if (compressionOf(await headOf(range)) === undefined) return range.size
  let sizeBytes = 0
  for await (const bytes of unpacked(range)) sizeBytes += bytes.length
  return sizeBytes
}
