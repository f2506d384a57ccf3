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
import { findUnpackFailure, isContainerdStore } from '../../base/containerd-store.ts'
import type { Disk } from '../../storage/disk.ts'
import { type ArchivedImage, configurationOf, readArchive } from '../images/image-archive.ts'
import { parseImageDocument } from '../images/image-config.ts'
import { digestOf } from '../images/image-index.ts'
import { writeArchive } from '../images/image-save.ts'
import { spool } from '../images/spool.ts'
import { unexpectedImageError } from '../images/store-images.ts'
import { readRange } from '../images/unpacked.ts'
import { parseJsonLines } from '../json-lines.ts'
import { type LocalImages, namesFor } from '../neighbor-images.ts'
import type { DockerClient } from './docker-client.ts'
import { digestName, failureOf } from './docker-images.ts'
import { isNoSpaceMessage } from './docker-space.ts'

/** Creates the image exchange. Incoming archives are stored temporarily in `directory`. */
export function createDockerImageExchange(
  client: DockerClient,
  { disk, directory }: { readonly disk: Disk; readonly directory: string },
): LocalImages {
  let count = 0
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
      await disk.makeDirectory(directory)
      const path = `${directory}/image-${++count}`
      try {
        const incoming = await spool(archive, path, { isPlain: true, signal })
        const [found, ...more] = await readArchive(incoming)
        if (found === undefined || more.length > 0) throw unexpectedImageError('several images')
        const id = digestOf(found.source)
        const { digest } = image
        if (!isTrusted && id !== digest) {
          const asked = digest && (await configurationOf(incoming, digest))
          if (id !== asked) throw unexpectedImageError(id)
        }
        // If Docker already uses the name for another image, that image keeps the name.
        const names = namesFor(image, id).filter((name) => !name.includes('@'))
        const isTaken = (await findName(client, names, signal)) !== undefined
        const isFoundById = id === digest && !(await hasManifestIds(client, signal))
        const byDigest = digest === undefined || isFoundById ? [] : [digestName(digest)]
        await load(client, { found, names: [...(isTaken ? [] : names), ...byDigest], signal })
      } finally {
        await disk.remove(path)
      }
    },
  }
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

/** Rewrites the archive with only the given names and loads it into Docker. */
async function load(
  client: DockerClient,
  image: {
    readonly found: ArchivedImage
    readonly names: readonly string[]
    readonly signal: AbortSignal
  },
): Promise<void> {
  const { found, names, signal } = image
  const { diffIds } = parseImageDocument(Buffer.from(found.source).toString('utf8'))
  const layers = found.layers.map((range, at) => {
    if (range === undefined) throw new CodedError('invalid-argument', 'a layer is missing')
    return {
      diffId: diffIds[at] ?? '',
      archiveBytes: range.size,
      content: () => readRange(range),
    }
  })
  const source = writeArchive([{ id: digestOf(found.source), source: found.source, names, layers }])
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
