// Exports Docker's images to other nodes and imports images from them.
//
// Docker trusts everything in an archive, including the image names. An archive from another node
// is therefore saved to disk, checked, and rewritten with only the requested name:
//
//   node --> incoming file --> checked --> rewritten --> POST /images/load
//
// After the transfer, Docker cannot find the image by the requested digest. An archive cannot carry
// a registry digest. The image ID does not help either: with containerd's image store, the ID is
// the manifest digest, which differs between nodes. The image therefore gets an extra name that
// contains the requested digest (see digestName), and docker-images.ts looks the image up by that
// name.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { formatImage, type ImageReference } from '../../../core/spec/image.ts'
import { systemClock } from '../../base/clock.ts'
import { findUnpackFailure, isContainerdStore } from '../../base/containerd-store.ts'
import { digestOf } from '../../base/sha256.ts'
import type { Disk } from '../../storage/disk.ts'
import { manifestsIn, readArchive } from '../images/image-archive.ts'
import { parseImageDocument } from '../images/image-config.ts'
import { type SavedLayer, writeArchive } from '../images/image-save.ts'
import { isProofOf } from '../images/manifest-chain.ts'
import type { ManifestStore } from '../images/manifest-store.ts'
import { partialKeptMs, removeOldPartials } from '../images/partial-layer.ts'
import { spool } from '../images/spool.ts'
import { unexpectedImageError } from '../images/store-images.ts'
import type { FileRange } from '../images/unpack.ts'
import { readRange } from '../images/unpacked.ts'
import { parseJsonLines } from '../json-lines.ts'
import {
  type Assembly,
  type ExportedImage,
  type LocalImages,
  namesFor,
} from '../neighbor-images.ts'
import type { DockerClient } from './docker-client.ts'
import { digestName, failureOf } from './docker-images.ts'
import { DockerLayers } from './docker-layers.ts'
import { isNoSpaceMessage } from './docker-space.ts'

/** The digest of an empty layer, which many unrelated images contain. It is not worth an export. */
const emptyLayer = 'sha256:5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef'

/** Creates the image exchange. Archives and partial layers are stored temporarily in `directory`. */
export function createDockerImageExchange(
  client: DockerClient,
  options: { readonly disk: Disk; readonly directory: string; readonly manifests: ManifestStore },
): Omit<LocalImages, 'manifests' | 'registry'> {
  const { disk, directory, manifests } = options
  let count = 0
  const archives = `${directory}/archives`
  // The archives of an earlier run of the agent are useless.
  const cleaned = disk.remove(archives).catch(() => undefined)
  const newPath = async (): Promise<string> => {
    await cleaned
    await disk.makeDirectory(directory)
    await disk.makeDirectory(archives)
    return `${archives}/image-${++count}`
  }
  const local = new DockerLayers(client, newPath)
  const find = (image: ImageReference, signal: AbortSignal): Promise<string | undefined> => {
    const { digest } = image
    const byDigest = digest === undefined ? [] : [digest, digestName(digest)]
    return findName(client, [formatImage(image), ...byDigest], signal)
  }
  return {
    has: async (image, signal) => (await find(image, signal)) !== undefined,
    keep: async () => undefined,
    layers: () => [],
    open: async (image, { signal }) => {
      const name = await find(image, signal)
      if (name === undefined) return undefined
      const path = `/images/${encodeURIComponent(name)}/get`
      return (await client.stream({ method: 'GET', path }, signal)).body
    },
    take: async (archive, { image, isTrusted, signal }) => {
      const path = await newPath()
      try {
        const incoming = await spool(archive, path, { isPlain: true, signal })
        const [found, ...more] = await readArchive(incoming)
        if (found === undefined || more.length > 0) throw unexpectedImageError('several images')
        const id = digestOf(found.source)
        const { digest = '' } = image
        if (!isTrusted && id !== digest) {
          const { documents: offered } = await manifestsIn(incoming, digest)
          const chain = await manifests.follow(digest, { offered })
          if (!isProofOf(chain, id)) throw unexpectedImageError(id)
        }
        const { diffIds } = parseImageDocument(Buffer.from(found.source).toString('utf8'))
        const layers = found.layers.map((range, at) => layerIn(range, diffIds[at] ?? ''))
        await load(client, { source: found.source, layers, image, signal })
      } finally {
        await disk.remove(path)
      }
    },
    checksManifests: true,
    export: async (image, signal) => {
      const name = await find(image, signal)
      if (name === undefined) return undefined
      const exported = await local.export(name, { digest: image.digest, signal })
      const offered = exported.manifests ?? []
      const { documents } = await manifests.follow(image.digest ?? '', { offered })
      return { ...exported, manifests: documents }
    },
    assemble: async (source, assembly) => {
      const partial = `${directory}/partial`
      await disk.makeDirectory(directory)
      await disk.makeDirectory(partial)
      await removeOldPartials(partial, systemClock.nowMs() - partialKeptMs)
      await assemble(client, { source, local, partial }, assembly)
    },
  }
}

/**
 * Loads an image, and downloads only the layers that no image in Docker has. Docker's classic store
 * lets an archive omit the base layers that it has. Other layers are exported from a local image.
 */
async function assemble(
  client: DockerClient,
  parts: { readonly source: Uint8Array; readonly local: DockerLayers; readonly partial: string },
  { image, download, signal }: Assembly,
): Promise<void> {
  const { source, local, partial } = parts
  const { diffIds } = parseImageDocument(Buffer.from(source).toString('utf8'))
  const present = [...(await local.list(signal))]
  const baseOf = (other: readonly string[]): number =>
    [...diffIds, ''].findIndex((diffId, at) => other[at] !== diffId)
  const bases = (await hasManifestIds(client, signal)) ? [] : present.map(([, ids]) => baseOf(ids))
  const needed = new Set(diffIds.slice(Math.max(0, ...bases)))
  const found = new Map<string, SavedLayer>()
  const exports: ExportedImage[] = []
  try {
    for (const [id, ids] of present.toSorted(([, a], [, b]) => baseOf(b) - baseOf(a))) {
      if (!ids.some((diffId) => needed.has(diffId) && !found.has(diffId) && diffId !== emptyLayer))
        continue
      // If the export fails, for example for lack of space, the layers are downloaded instead.
      const exported = await local.export(id, { signal }).catch(() => undefined)
      if (exported === undefined) break
      exports.push(exported)
      for (const layer of exported.layers) found.set(layer.diffId, layer)
    }
    const missing = [...needed].filter((diffId) => !found.has(diffId))
    for (const [diffId, range] of await download(missing, { directory: partial })) {
      found.set(diffId, layerIn(range, diffId))
    }
    const omitted = (diffId: string): SavedLayer =>
      layerIn({ path: '', offset: 0, size: 0 }, diffId)
    const layers = diffIds.map((diffId) => found.get(diffId) ?? omitted(diffId))
    const without = new Set(diffIds.filter((diffId) => !needed.has(diffId)))
    await load(client, { source, layers, without, image, signal })
  } finally {
    for (const { close } of exports) close()
  }
}

function layerIn(range: FileRange | undefined, diffId: string): SavedLayer {
  if (range === undefined) throw new CodedError('invalid-argument', 'a layer is missing')
  return { diffId, archiveBytes: range.size, content: () => readRange(range) }
}

/**
 * Reports whether Docker uses containerd's image store, in which an image ID is a manifest digest
 * instead of a configuration digest.
 */
async function hasManifestIds(client: DockerClient, signal: AbortSignal): Promise<boolean> {
  const info = record(await client.call({ method: 'GET', path: '/info' }, signal))
  return isContainerdStore(list(info['DriverStatus']).map(list))
}

/** Returns the first name in the list that refers to an image in Docker. */
async function findName(
  client: DockerClient,
  names: readonly string[],
  signal: AbortSignal,
): Promise<string | undefined> {
  for (const name of names) {
    try {
      const path = `/images/${encodeURIComponent(name)}/json`
      await client.call({ method: 'GET', path }, signal)
      return name
    } catch (error) {
      if (!hasCode(error, 'not-found')) throw error
    }
  }
  return undefined
}

/** Writes an archive with only the requested names and loads it into Docker. */
async function load(
  client: DockerClient,
  parts: {
    readonly source: Uint8Array
    readonly layers: readonly SavedLayer[]
    readonly without?: ReadonlySet<string>
    readonly image: ImageReference
    readonly signal: AbortSignal
  },
): Promise<void> {
  const { layers, without, image, signal } = parts
  const { digest } = image
  const id = digestOf(parts.source)
  // If Docker already uses the name for another image, that image keeps the name.
  const tags = namesFor(image, id).filter((name) => !name.includes('@'))
  const isTaken = (await findName(client, tags, signal)) !== undefined
  const isFoundById = id === digest && !(await hasManifestIds(client, signal))
  const byDigest = digest === undefined || isFoundById ? [] : [digestName(digest)]
  const names = [...(isTaken ? [] : tags), ...byDigest]
  const source = writeArchive([{ id, source: parts.source, names, layers }], without)
  const { body } = await client.stream(
    { method: 'POST', path: '/images/load', query: { quiet: 1 }, source },
    signal,
  )
  let failure = ''
  for await (const line of parseJsonLines(body)) failure ||= failureOf(line) || unpackFailure(line)
  if (failure === '') return
  // Remove the partially loaded image, which would otherwise be mistaken for a complete image.
  for (const name of names) {
    const path = `/images/${encodeURIComponent(name)}`
    await client.slowCall({ method: 'DELETE', path }, signal).catch(() => undefined)
  }
  throw new CodedError(isNoSpaceMessage(failure) ? 'disk-full' : 'engine', failure)
}

function unpackFailure(line: JsonRecord): string {
  return findUnpackFailure(text(line['stream']))?.line ?? ''
}
