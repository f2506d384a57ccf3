// Archives of images, read where they lie: a table of their files, and what their manifests name.
//
//   docker save   manifest.json  -> configuration and layers by the names of their files
//   OCI layout    index.json -> blobs/sha256/... -> manifest -> configuration and layers
//
// Newer versions of Docker write both into one archive; then manifest.json is read, which names the
// images more plainly.

import { type FileHandle, open } from 'node:fs/promises'
import { posix } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, parseJson, record, text } from '../../../core/base/loose-json.ts'
import { formatImage, parseImage } from '../../../core/spec/image.ts'
import { digestOf } from './image-index.ts'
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
  /** The configuration, byte for byte. */
  readonly source: Uint8Array
  /** The lowest first; undefined for one that was left out, since its reader has it. */
  readonly layers: readonly (FileRange | undefined)[]
  readonly references: readonly string[]
}

/** Images have some three files a layer. */
const filesMax = 10_000
const documentBytesMax = 4 * 1024 * 1024
/** An index may point to another one, and that is all that builders write. */
const indexDepthMax = 3
/** One behind the other; more are a ring. */
const linksMax = 8

/**
 * The images of an archive; of one that is there for several machines, that for the architecture ("arm64"; absent:
 * this machine's). Throws invalid-argument for an archive that holds none, or not all of one.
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
        'it has neither manifest.json nor index.json: for an archive of plain files use agent image import',
      )
    }
    return await readLayout(files, record(index))
  } finally {
    await file.close()
  }
}

/**
 * The digest of the configuration that an image of this digest has, by the archive's own blobs: its manifest or an
 * index, which is what registries and newer engines call it by. Undefined if the archive does not show it.
 */
export async function configurationOf(
  archive: FileRange,
  digest: string,
): Promise<string | undefined> {
  const file = await open(archive.path, 'r')
  try {
    const table = await readTable(file, archive)
    const files = new ArchiveFiles(file, { archive, table, architecture: architectureName() })
    if (files.range(blobName(digest)) === undefined) return undefined
    return text(record((await findManifest(files, digest))['config'])['digest'])
  } finally {
    await file.close()
  }
}

/** `link`: the name of another member. */
type Place = Omit<FileRange, 'path'> | { readonly link: string }

class ArchiveFiles {
  readonly #file: FileHandle
  readonly #archive: FileRange
  readonly #table: ReadonlyMap<string, Place>
  /** Of the machine that images are wanted for. */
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

  /** Where a file's content lies; undefined if it is not there. */
  range(name: string): FileRange | undefined {
    let place = this.#table.get(posix.normalize(name))
    // Older versions of Docker write a layer that comes again once, and then a link to it. Programs that save room
    // in an unpacked archive make hard links.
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
      throw bad(`${name} has ${size} bytes, ${documentBytesMax} are allowed`)
    if (holes !== undefined) return buffer(readRange(range))
    const bytes = Buffer.alloc(size)
    const { bytesRead } = await this.#file.read(bytes, 0, size, offset)
    if (bytesRead < size) throw bad('it breaks off')
    return bytes
  }

  async json(name: string): Promise<unknown> {
    if (this.range(name) === undefined) return undefined
    const value = parseJson((await this.read(name)).toString('utf8'))
    if (value === undefined) throw bad(`${name} is no JSON`)
    return value
  }

  /** A blob of OCI's layout, which is what its name says. */
  async blob(digest: string): Promise<Buffer> {
    const bytes = await this.read(blobName(digest))
    if (digestOf(bytes) !== digest) throw bad(`the file of ${digest} is not what its name says`)
    return bytes
  }
}

/** Reads the headers alone, and passes over the contents. */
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
      if (table.size >= filesMax) throw bad(`it has over ${filesMax} files: it is no image`)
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
    if (bytesRead < block.length || at > end) throw bad('it breaks off: fetch or write it again')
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
 * The images that an index.json lists. Some builders put one image for several machines there flat, each under the same
 * name: then it is the one for the machine. What says something about an image (attestations) is none.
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

/** Docker's own annotation has the whole name, OCI's often the tag alone. */
function nameIn(entry: JsonRecord): string {
  const notes = record(entry['annotations'])
  return text(notes['io.containerd.image.name']) || text(notes['org.opencontainers.image.ref.name'])
}

/** From index to index until it is the manifest of an image for the machine. */
async function findManifest(files: ArchiveFiles, digest: string): Promise<JsonRecord> {
  let next = digest
  for (let depth = 0; depth < indexDepthMax; depth++) {
    const document = record(parseJson((await files.blob(next)).toString('utf8')))
    if (!isIndex(document)) return document
    next = choosePlatform(document, files.architecture).digest
  }
  throw bad(`its indexes lead through over ${indexDepthMax} others`)
}

function blobName(digest: string): string {
  return `blobs/${digest.replace(':', '/')}`
}

function nameOf(name: string): string[] {
  const parsed = parseImage(name)
  return parsed === undefined ? [] : [formatImage(parsed)]
}

function bad(why: string): CodedError {
  return new CodedError('invalid-argument', `the archive holds no image that can be read: ${why}`)
}
