// Reads image archives in place, without extracting them. It builds a table of the archive's files
// and then follows the manifests.
//
//   docker save   manifest.json  -> configuration and layers by the names of their files
//   OCI layout    index.json -> blobs/sha256/... -> manifest -> configuration and layers
//
// Newer versions of Docker write both formats into one archive. In that case manifest.json is used,
// because it lists the image names more directly.

import { type FileHandle, open } from 'node:fs/promises'
import { posix } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import { digestOf } from '../../base/sha256.ts'
import { chainLengthMax, followManifests, type ManifestChain } from './manifest-chain.ts'
import {
  architectureName,
  choosePlatform,
  formatPlatform,
  isIndex,
  platformOf,
} from './platform.ts'
import { type TarEntry, TarReader } from './tar/tar-reader.ts'
import type { FileRange } from './unpack.ts'
import { readRange } from './unpacked.ts'

export interface ArchivedImage {
  /** The exact bytes of the image configuration. */
  readonly source: Uint8Array
  /**
   * The layers, lowest first. An entry is undefined if the sender omitted the layer because the
   * receiver already has it.
   */
  readonly layers: readonly (FileRange | undefined)[]
  readonly references: readonly string[]
}

/** The maximum number of files in an image archive. An image has about three files per layer. */
const filesMax = 10_000
const documentBytesMax = 4 * 1024 * 1024
/**
 * The maximum number of links to follow for one file in the archive. A longer chain of links is
 * treated as a loop.
 */
const linksMax = 8

/**
 * Returns the images in an archive. For a multi-platform image, it selects the variant for
 * `architecture`, such as "arm64". The default is this machine's architecture. Throws
 * `invalid-argument` if the archive contains no image or an incomplete image.
 */
export async function readArchive(
  archive: FileRange,
  architecture: string = architectureName(),
): Promise<readonly ArchivedImage[]> {
  const file = await open(archive.path, 'r')
  try {
    const table = await readTable(file, archive)
    const files = new ArchiveFiles(file, { archive, table, architecture })
    const manifest = await files.json('manifest.json')
    if (Array.isArray(manifest)) {
      return await Promise.all(manifest.map((row) => readSaved(files, record(row))))
    }
    const index = await files.json('index.json')
    if (index === undefined) {
      throw bad(
        'it has neither manifest.json nor index.json; to import an archive of plain files, use "agent image import"',
      )
    }
    return await readLayout(files, record(index))
  } finally {
    await file.close()
  }
}

/**
 * Follows a digest through the manifests in an archive. Registries and newer Docker engines identify
 * an image by the digest of its manifest or index.
 */
export async function manifestsIn(archive: FileRange, digest: string): Promise<ManifestChain> {
  const file = await open(archive.path, 'r')
  try {
    const table = await readTable(file, archive)
    const files = new ArchiveFiles(file, { archive, table, architecture: architectureName() })
    return await followManifests(digest, files.architecture, async (next) =>
      files.range(blobName(next)) === undefined ? undefined : await files.read(blobName(next)),
    )
  } finally {
    await file.close()
  }
}

/** The location of a file's content, or a link to another file in the archive. */
type Place = Omit<FileRange, 'path'> | { readonly link: string }

class ArchiveFiles {
  readonly #file: FileHandle
  readonly #archive: FileRange
  readonly #table: ReadonlyMap<string, Place>
  /** The architecture for which images are selected. */
  readonly architecture: string

  constructor(
    file: FileHandle,
    options: {
      readonly archive: FileRange
      readonly table: ReadonlyMap<string, Place>
      readonly architecture: string
    },
  ) {
    this.#file = file
    this.#archive = options.archive
    this.#table = options.table
    this.architecture = options.architecture
  }

  /** Returns the location of a file's content, or undefined if the file is missing. */
  range(name: string): FileRange | undefined {
    let place = this.#table.get(posix.normalize(name))
    // Follow the links between the archive's files. Older versions of Docker store a repeated layer
    // only once, and use links for the repetitions. Deduplication tools also create hard links in
    // unpacked archives.
    for (let links = 0; place !== undefined && links <= linksMax; links++) {
      if ('offset' in place) return { path: this.#archive.path, ...place }
      place = this.#table.get(place.link)
    }
    return undefined
  }

  present(name: string): FileRange {
    const range = this.range(name)
    if (range === undefined) throw bad(`its file ${name} is missing`)
    return range
  }

  async read(name: string): Promise<Buffer> {
    const range = this.present(name)
    const { offset, size, holes } = range
    if (size > documentBytesMax)
      throw bad(`${name} has ${size} bytes, but the limit is ${documentBytesMax}`)
    if (holes !== undefined) return buffer(readRange(range))
    const bytes = Buffer.alloc(size)
    const { bytesRead } = await this.#file.read(bytes, 0, size, offset)
    if (bytesRead < size) throw bad('it is truncated')
    return bytes
  }

  async json(name: string): Promise<unknown> {
    if (this.range(name) === undefined) return undefined
    const value = parseJson((await this.read(name)).toString('utf8'))
    if (value === undefined) throw bad(`${name} is not valid JSON`)
    return value
  }

  /** Reads a blob of the OCI layout and verifies its digest. */
  async blob(digest: string): Promise<Buffer> {
    const bytes = await this.read(blobName(digest))
    if (digestOf(bytes) !== digest) throw bad(`blob ${digest} does not match its digest`)
    return bytes
  }
}

/** Builds the table of files from the tar headers, skipping the file contents. */
async function readTable(
  file: FileHandle,
  { offset, size }: FileRange,
): Promise<ReadonlyMap<string, Place>> {
  const table = new Map<string, Place>()
  const end = offset + size
  const block = Buffer.alloc(512)
  let at = offset
  const reader = new TarReader({
    entry: (entry) => {
      if (table.size >= filesMax)
        throw bad(`it has more than ${filesMax} files, which is too many for an image`)
      const name = posix.normalize(Buffer.from(entry.path, 'latin1').toString('utf8'))
      if (entry.type === 'file') table.set(name, placeOf(entry, at + block.length))
      else if (entry.type === 'symlink' || entry.type === 'hard-link') {
        const target = Buffer.from(entry.target, 'latin1').toString('utf8')
        const isFromRoot = entry.type === 'hard-link' || target.startsWith('/')
        table.set(name, { link: posix.join(isFromRoot ? '.' : posix.dirname(name), target) })
      }
    },
    content: () => undefined,
  })
  while (at < end) {
    const { bytesRead } = await file.read(block, 0, block.length, at)
    reader.push(block.subarray(0, bytesRead))
    at += block.length + reader.skipContent()
    if (bytesRead < block.length || at > end)
      throw bad('it is truncated; download or create it again')
    if (reader.isEnded) break
  }
  return table
}

function placeOf({ size, sparse }: TarEntry, offset: number): Place {
  return sparse === undefined ? { offset, size } : { offset, size: sparse.size, holes: sparse }
}

async function readSaved(files: ArchiveFiles, row: JsonRecord): Promise<ArchivedImage> {
  return {
    source: await files.read(text(row['Config'])),
    layers: list(row['Layers']).map((name) => files.range(text(name))),
    references: list(row['RepoTags']).flatMap((name) => nameOf(text(name))),
  }
}

async function readLayout(
  files: ArchiveFiles,
  index: JsonRecord,
): Promise<readonly ArchivedImage[]> {
  const images: ArchivedImage[] = []
  for (const entry of entriesOf(index, files.architecture)) {
    const name = nameIn(entry)
    const manifest = await findManifest(files, text(entry['digest']))
    images.push({
      source: await files.blob(text(record(manifest['config'])['digest'])),
      layers: list(manifest['layers']).map((layer) =>
        files.present(blobName(text(record(layer)['digest']))),
      ),
      references: /[/:]/.test(name) ? nameOf(name) : [],
    })
  }
  if (images.length === 0) throw bad('its index.json lists no image')
  return images
}

/**
 * Returns the images listed in index.json, ignoring attestations. Some builders list each platform
 * of an image as a separate entry with the same name. In that case only the entry for
 * `architecture` is returned.
 */
function entriesOf(index: JsonRecord, architecture: string): readonly JsonRecord[] {
  const rows = list(index['manifests'])
    .map(record)
    .filter((row) => platformOf(row).os !== 'unknown')
  const groups = Map.groupBy(rows, (row) => nameIn(row))
  return [...groups.values()].flatMap((group) => {
    const platforms = new Set(group.map((row) => formatPlatform(platformOf(row))))
    if (group.length === 1 || platforms.size < group.length) return group
    const { digest } = choosePlatform({ manifests: group }, architecture)
    return group.filter((row) => row['digest'] === digest)
  })
}

/**
 * Returns the name of an index entry. Docker's annotation is preferred, because the OCI annotation
 * often contains only the tag.
 */
function nameIn(entry: JsonRecord): string {
  const notes = record(entry['annotations'])
  return text(notes['io.containerd.image.name']) || text(notes['org.opencontainers.image.ref.name'])
}

/** Follows nested indexes to the image manifest for the selected architecture. */
async function findManifest(files: ArchiveFiles, digest: string): Promise<JsonRecord> {
  let next = digest
  for (let depth = 0; depth < chainLengthMax; depth++) {
    const document = record(parseJson((await files.blob(next)).toString('utf8')))
    if (!isIndex(document)) return document
    next = choosePlatform(document, files.architecture).digest
  }
  throw bad(`its indexes are nested too deeply (the limit is ${chainLengthMax} levels)`)
}

function blobName(digest: string): string {
  return `blobs/${digest.replace(':', '/')}`
}

function nameOf(name: string): string[] {
  const parsed = parseImage(name)
  return parsed === undefined ? [] : [formatImage(parsed)]
}

function bad(why: string): CodedError {
  return new CodedError('invalid-argument', `cannot read an image from the archive: ${why}`)
}
