// Stores the images of this node. It finds images by name, adds them from archives and registries,
// and removes them when they are unused. An image is a stack of read-only directories, which
// containers share.
//
//   archive, registry, other nodes --> incoming/ --> layer-store.ts --> image-index.ts
//
// An image becomes visible only after it is completely on disk (see image-index.ts), so a power
// failure is safe at any moment.

import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import {
  formatImage,
  type ImageReference,
  imageFault,
  parseImage,
} from '../../../core/spec/image.ts'
import type { Clock } from '../../base/clock.ts'
import { digestOf } from '../../base/sha256.ts'
import type { RegistryHttpOptions } from '../../outbound/docker-settings.ts'
import { Damages } from '../../storage/damage.ts'
import { type Disk, unlessReadOnly } from '../../storage/disk.ts'
import {
  DiskReclaimer,
  type DiskSpace,
  isDiskFull,
  nodeDiskFull,
  type SpaceSource,
  spaceAt,
} from '../disk-reclaimer.ts'
import type { Assembly, ExportedImage, UnpackedLayers } from '../neighbor-images.ts'
import type { WantedImage } from '../pull-source.ts'
import { readArchive } from './image-archive.ts'
import { ImageCollector } from './image-collector.ts'
import { type ImageConfig, type ImageDocument, parseImageDocument } from './image-config.ts'
import { ImageIndex, type ImageRow } from './image-index.ts'
import {
  describeRemoteImage,
  findDigest,
  findInRegistry,
  logInToRegistry,
  type RemoteImage,
} from './image-pull.ts'
import { type Removed, removeImage } from './image-removal.ts'
import { layerArchive, type SavedLayer, writeArchive } from './image-save.ts'
import type { IncomingImage, ProgressOptions } from './incoming-image.ts'
import { type LayerLimits, LayerStore } from './layer-store.ts'
import { ManifestStore } from './manifest-store.ts'
import {
  architectureName,
  type ImagePlatform,
  isOwnPlatform,
  isSamePlatform,
  platformOf,
} from './platform.ts'
import { RegistryClient } from './registry/registry-client.ts'
import { diskFullRemedy, spool } from './spool.ts'
import type { FileRange } from './unpack.ts'

export interface StoredImage {
  /** The digest of the image configuration, in the form "sha256:...". */
  readonly id: string
  /** The image's names, such as "nginx:1.27" and "nginx@sha256:...". */
  readonly references: readonly string[]
  readonly config: ImageConfig
  readonly document: ImageDocument
  /**
   * The layer directories, top layer first, for the lowerdir option of overlayfs. The options of
   * mount(2) must fit in one memory page. The absolute paths of 127 layers may exceed that size,
   * but paths relative to `layersDirectory` always fit.
   */
  readonly layers: readonly string[]
  readonly sizeBytes: number
}

export interface LoadedImage {
  readonly image: StoredImage
  /** The image's names in the archive. */
  readonly references: readonly string[]
}

export interface ImportRequest {
  /** The name to give the image. By default, the image has no name. */
  readonly reference?: string
  /** The configuration in Docker's JSON: {"Cmd": [...]}. */
  readonly config?: Readonly<Record<string, unknown>>
  readonly message?: string
}

export interface ImageStoreOptions {
  readonly directory: string
  readonly disk: Disk
  readonly clock: Clock
  readonly log: Log
  /** Receives reports of unreadable files. By default, they are only logged. */
  readonly damages?: Damages
  readonly limits?: Partial<LayerLimits>
  /** Whether the devices in layers are unpacked, which is safe only if the machine can filter them. */
  readonly mayCreateDevices?: boolean
  /** By default, there are no insecure registries, mirrors or proxies. */
  readonly registries?: RegistryHttpOptions
  /** Returns the size and free space of the disk that holds a directory. */
  readonly spaceOf?: (directory: string) => Promise<DiskSpace>
  /** Returns the sources of disk space that are used up before any image is removed. */
  readonly spaceSources?: () => readonly SpaceSource[]
}

const noRegistries: RegistryHttpOptions = { insecure: [], mirrors: [], proxies: {} }

/** Opens the store and removes incomplete files left by a crash. */
export async function openImageStore(options: ImageStoreOptions): Promise<ImageStore> {
  const { directory, disk, log, damages = new Damages({ disk, log }) } = options
  const index = await ImageIndex.open({ disk, directory, damages })
  await disk.remove(`${directory}/incoming`).catch(unlessReadOnly)
  await disk.makeDirectory(`${directory}/incoming`).catch(unlessReadOnly)
  const store = new ImageStore(options, index)
  await store.removeLeftovers().catch(unlessReadOnly)
  return store
}

export class ImageStore {
  /** The directory that contains all layer directories. */
  readonly layersDirectory: string
  /** This machine's architecture as the Go language names it, such as "amd64". */
  readonly architecture: string = architectureName()
  /** The settings for connections to registries. */
  readonly registries: RegistryHttpOptions
  /** Frees space on the disk that holds the images. */
  readonly reclaimer: DiskReclaimer
  readonly manifests: ManifestStore
  readonly registry: RegistryClient
  readonly #options: ImageStoreOptions
  readonly #index: ImageIndex
  readonly #layers: LayerStore
  readonly #collector: ImageCollector
  #needed: () => ReadonlySet<string> | undefined = () => undefined
  #fleetOf: (imageId: string) => string | undefined = () => undefined

  /** Use openImageStore instead of calling this constructor. */
  constructor(options: ImageStoreOptions, index: ImageIndex) {
    const { directory, clock, log, spaceOf = spaceAt, spaceSources } = options
    const space = (): Promise<DiskSpace> => spaceOf(directory)
    const sources = () => [...(spaceSources?.() ?? []), () => this.#collector.removeOne()]
    const reclaimer = new DiskReclaimer({ space, sources, clock, log })
    this.reclaimer = reclaimer
    this.layersDirectory = `${directory}/layers`
    const layers = new LayerStore({ ...options, index, reclaimer, directory: this.layersDirectory })
    this.#options = options
    this.#index = index
    this.#layers = layers
    this.registries = options.registries ?? noRegistries
    const { disk } = options
    this.manifests = new ManifestStore({ directory: `${directory}/manifests`, disk, clock })
    this.registry = new RegistryClient({ ...this.registries, manifests: this.manifests, clock })
    this.#collector = new ImageCollector({
      index,
      layers,
      clock,
      log,
      space,
      partial: `${directory}/partial`,
      refresh: () => this.#refresh(),
    })
    this.#collector.start()
  }

  /** Removes the layers that a crash has left incomplete. */
  async removeLeftovers(): Promise<void> {
    await this.#layers.removeLeftovers()
  }

  /** Finds an image by name, name:tag, name@digest, ID or unique ID prefix. */
  find(reference: string): StoredImage | undefined {
    const row = this.#findRow(reference)
    return row === undefined ? undefined : this.#describe(row)
  }

  list(): readonly StoredImage[] {
    return [...this.#index.images.values()].map((row) => this.#describe(row))
  }

  /**
   * Pulls an image from its registry, unless it is named by digest and already present. `auth` is
   * the X-Registry-Auth header of the API client. An interrupted download is kept so that the next
   * pull can resume it. Throws `not-found`, `unavailable`, `damaged-data` or `disk-full`.
   */
  async pull(
    reference: string,
    options: ProgressOptions & {
      readonly auth?: string
      readonly isKept?: boolean
      /** Whether the image is for other nodes, and may therefore have any platform. */
      readonly isCached?: boolean
      /** The platform to pull. The default is this machine's platform. */
      readonly platform?: ImagePlatform
    } & Pick<WantedImage, 'bringLayers'>,
  ): Promise<StoredImage> {
    const image = parseImage(reference)
    if (image === undefined) throw badReference(reference)
    const known =
      image.digest === undefined
        ? await this.#findIfTagUnchanged(image, options)
        : this.#findRow(reference)
    const { isKept = false, isCached = false } = options
    if (known !== undefined && isCached) {
      known.isCached = true
      known.usedAtMs = this.#options.clock.nowMs()
      return this.#describe(known)
    }
    if (known !== undefined) {
      // The platform of the local image must be checked too. The variants of a multi-platform image
      // share one digest, so an image with the right digest can be for another platform.
      const built = platformOf({ platform: known.document.json })
      const isRight = options.platform
        ? isSamePlatform(built, options.platform)
        : isOwnPlatform(built)
      if (isRight) return this.#describe(known)
    }
    const partial = `${this.#options.directory}/partial`
    return await this.#withDiskCleanup(async () => {
      const found = await findInRegistry(this.registry, { ...options, image, partial })
      const { diffIds } = parseImageDocument(Buffer.from(found.source).toString('utf8'))
      if (options.bringLayers && diffIds.some((diffId) => !this.#index.layers.has(diffId))) {
        options.onProgress?.({ status: 'Asking the managers' })
        await options.bringLayers(options.signal)
      }
      return await this.#add({ ...found, isKept, isCached }, options)
    })
  }

  /**
   * Queries the registry about an image without downloading its layers. Throws the same errors as
   * `pull`.
   */
  async look(
    reference: string,
    options: { readonly auth?: string; readonly signal: AbortSignal },
  ): Promise<RemoteImage> {
    const image = parseImage(reference)
    if (image === undefined) throw badReference(reference)
    return await describeRemoteImage(this.registry, { ...options, image })
  }

  /**
   * Logs in to a registry. `auth` is the X-Registry-Auth header of the API client. Returns an
   * identity token that can be stored instead of the password, or an empty string if the registry
   * issues no token. Throws `unauthenticated` with Docker's message, or `unavailable`.
   */
  async logIn(
    server: string,
    options: { readonly auth: string; readonly signal: AbortSignal },
  ): Promise<string> {
    return await logInToRegistry(this.registry, server, options)
  }

  /**
   * Loads a `docker save` or OCI archive, which may be compressed. Throws `invalid-argument`,
   * `damaged-data`, `too-large` or `disk-full`. Images that were loaded before the failure are kept.
   */
  async load(
    source: AsyncIterable<Uint8Array>,
    options: ProgressOptions & {
      /**
       * Returns the names to use instead of the names in the archive. The function may throw to
       * reject the image.
       */
      readonly namesOf?: (id: string) => readonly string[]
      /**
       * If false, the image is removed automatically once it is unused. If `namesOf` is given, the
       * image can be removed automatically regardless of this option.
       */
      readonly isKept?: boolean
    },
  ): Promise<readonly LoadedImage[]> {
    return await this.#withSpooled(source, { ...options, isPlain: true }, async (archive) => {
      const loaded: LoadedImage[] = []
      for (const found of await readArchive(archive)) {
        const layers = found.layers.map((range, at) => ({
          name: '',
          fetch: async () => range ?? missingLayer(at),
        }))
        const names = options.namesOf?.(digestOf(found.source))
        const references = names ?? found.references
        const isKept = names === undefined && options.isKept !== false
        const isPushed = options.isKept === false
        const incoming = { ...found, references, layers, isKept, isPushed }
        loaded.push({ image: await this.#add(incoming, options), references })
      }
      return loaded
    })
  }

  /**
   * Adds an image whose missing layers come from other nodes. `namesOf` is called after the download.
   * Throws the same errors as `load`, or the download's error.
   */
  async assemble(
    source: Uint8Array,
    { download, signal }: Assembly,
    namesOf: () => readonly string[],
  ): Promise<void> {
    const { diffIds } = parseImageDocument(Buffer.from(source).toString('utf8'))
    const place = { directory: `${this.#options.directory}/partial`, reclaimer: this.reclaimer }
    await this.#withDiskCleanup(async () => {
      const unpin = this.#layers.pin(diffIds)
      try {
        const missing = [...new Set(diffIds)].filter((diffId) => !this.#index.layers.has(diffId))
        const ranges = await download(missing, place)
        const layers = diffIds.map((diffId, at) => ({
          name: '',
          fetch: async () => ranges.get(diffId) ?? missingLayer(at),
        }))
        await this.#add({ source, layers, references: namesOf(), isKept: false }, { signal })
      } finally {
        unpin()
      }
    })
  }

  /** Opens an image's layers, which are not removed until the export is closed. */
  async export(reference: string): Promise<ExportedImage | undefined> {
    const id = this.#findRow(reference)?.id
    if (id === undefined) return undefined
    const source = await this.#index.source(id)
    const row = this.#presentRow(id)
    const close = this.#layers.pin(row.document.diffIds)
    return { source, layers: this.#savedLayers(row), hasManifest: false, close }
  }

  unpacked(): UnpackedLayers {
    const index = this.#index
    const isUsed = ({ id }: ImageRow): number => Number(index.holders(id).length > 0)
    return {
      partialDirectory: `${this.#options.directory}/partial`,
      recentImages: () =>
        [...index.images.values()]
          .sort((a, b) => isUsed(b) - isUsed(a) || b.usedAtMs - a.usedAtMs)
          .map(({ id }) => id),
      describe: async (id) => {
        const { diffIds } = index.images.get(id)?.document ?? {}
        return diffIds && { source: await index.source(id), diffIds }
      },
      directoryOf: (diffId) => {
        const layer = index.layers.get(diffId)
        if (layer !== undefined) return this.#layers.pathOf(layer)
        throw new CodedError('not-found', 'the layer has been removed')
      },
    }
  }

  /** Creates a single-layer image from a tar archive of files. Throws the same errors as `load`. */
  async import(
    source: AsyncIterable<Uint8Array>,
    options: ProgressOptions & ImportRequest,
  ): Promise<StoredImage> {
    return await this.#withSpooled(source, { ...options, isPlain: false }, async (archive) => {
      const { diffId } = await this.#layers.add(archive, undefined, options.signal)
      const document = documentOfImport(options, { diffId, nowMs: this.#options.clock.nowMs() })
      const incoming: IncomingImage = {
        source: Buffer.from(JSON.stringify(document)),
        layers: [{ name: '', fetch: async () => archive }],
        references: options.reference === undefined ? [] : [nameOf(options.reference)],
        isKept: true,
      }
      return await this.#add(incoming, options)
    })
  }

  /** Adds a name to a stored image. Throws `not-found` or `bad-request`. */
  async tag(reference: string, name: string): Promise<void> {
    const row = this.#presentRow(reference)
    const wanted = nameOf(name)
    if (row.references.includes(wanted)) return
    this.#index.takeNames([wanted])
    row.references = [...row.references, wanted]
    row.isKept = true
    await this.#index.save()
  }

  /**
   * Removes a name from an image. If the image has no other name, the image is removed too. Throws
   * `not-found` or `conflict`.
   */
  async remove(
    reference: string,
    { isForced }: { readonly isForced: boolean },
  ): Promise<readonly Removed[]> {
    const names = [reference, ...tagOf(reference)]
    const isKnown = this.#findRow(reference) !== undefined
    const lost = isKnown ? undefined : await this.#index.removeDamaged(names)
    const removed =
      lost === undefined
        ? await removeImage(this.#index, this.#presentRow(reference), {
            reference,
            isForced,
            fleetOf: this.#fleetOf,
          })
        : [{ deleted: lost }]
    await this.#layers.removeUnused('all')
    return removed
  }

  /**
   * Removes the unused images that `isGoing` selects. Also removes the layers that interrupted
   * pulls have left behind.
   */
  async prune(
    isGoing: (image: StoredImage) => boolean,
  ): Promise<{ readonly removed: readonly Removed[]; readonly freedBytes: number }> {
    await this.#refresh()
    const removed: Removed[] = []
    for (const row of [...this.#index.images.values()]) {
      // A service or a rollback needs this image, and the manager may have its only copy.
      if (row.isNamed) continue
      if (this.#index.holders(row.id).length > 0 || !isGoing(this.#describe(row))) continue
      removed.push(...(await removeImage(this.#index, row, { reference: row.id, isForced: true })))
    }
    await this.#collector.removeIdlePartials()
    return { removed, freedBytes: await this.#layers.removeUnused('all') }
  }

  /**
   * Returns an archive in the format of `docker save`. `without` lists the digests of layers that
   * the receiver already has. Throws `not-found` before any data is produced.
   */
  save(
    references: readonly string[],
    { without }: { readonly without?: ReadonlySet<string> } = {},
  ): AsyncIterable<Uint8Array> {
    const wanted = new Map<ImageRow, string[]>()
    for (const reference of references) {
      const row = this.#presentRow(reference)
      const [name = ''] = tagOf(reference)
      const names = row.references.filter((each) => each === name && !each.includes('@'))
      wanted.set(row, [...(wanted.get(row) ?? []), ...names])
    }
    return this.#write(wanted, without)
  }

  /**
   * Marks an image as used by a container, which protects the image from removal. The mark survives
   * a restart, and setting it again is harmless. Throws `not-found`.
   */
  hold(imageId: string, holder: string): void {
    this.#index.hold(imageId, holder)
    this.#collector.stopSparing(imageId)
  }

  /** Protects an image from being removed for its space until a container has been created. */
  spare(imageId: string): void {
    this.#collector.spare(imageId)
  }

  /**
   * Sets the function that returns the current argument for `keep`, or undefined if that is unknown.
   * The function is called before an image is added or removed automatically. `fleetOf` names a fleet
   * that deploys an image.
   */
  follow(
    needed: () => ReadonlySet<string> | undefined,
    fleetOf: (imageId: string) => string | undefined,
  ): void {
    this.#needed = needed
    this.#fleetOf = fleetOf
  }

  async #refresh(): Promise<void> {
    const needed = this.#needed()
    if (needed === undefined) return
    await this.keep(needed).catch((error: unknown) => {
      // The marks have been changed in memory, and are saved with the next change of the index.
      if (!isDiskFull(error)) throw error
    })
  }

  /**
   * Protects the given images from automatic removal until the next call, even across restarts.
   * Throws `disk-full`.
   */
  async keep(imageIds: ReadonlySet<string>): Promise<void> {
    const rows = [...this.#index.images.values()]
    const changed = rows.filter((row) => row.isNamed !== imageIds.has(row.id))
    for (const row of changed) {
      row.isNamed = !row.isNamed
      row.isPushed = false
    }
    if (changed.length > 0) await this.#index.save()
  }

  release(imageId: string, holder: string): void {
    if (!this.#index.holders(imageId).includes(holder)) return
    this.#index.release(imageId, holder)
    const row = this.#index.images.get(imageId)
    if (row !== undefined) row.usedAtMs = this.#options.clock.nowMs()
  }

  holders(imageId: string): readonly string[] {
    return this.#index.holders(imageId)
  }

  /**
   * Replaces the records of which containers use which images. `holders` maps each container to the
   * ID of its image, or to undefined if the image is unknown.
   */
  settleHolders(holders: ReadonlyMap<string, string | undefined>): void {
    this.#index.settleHolders(holders)
  }

  /** Returns the digests of all stored layers. */
  layerIds(): readonly string[] {
    return [...this.#index.layers.keys()]
  }

  /** Returns the size of each layer of an image, lowest layer first. */
  layerBytes(imageId: string): readonly number[] {
    return this.#index.layersOf(this.#presentRow(imageId)).map((layer) => layer.sizeBytes)
  }

  async close(): Promise<void> {
    this.reclaimer.close()
    this.#collector.close()
    this.registry.close()
    await this.#layers.close()
  }

  #findRow(reference: string): ImageRow | undefined {
    const { images } = this.#index
    const hex = reference.replace(/^sha256:/, '')
    const whole = images.get(`sha256:${hex}`)
    if (whole !== undefined) return whole
    const named = parseImage(reference)
    const name = named === undefined ? '' : formatImage(named)
    const rows = [...images.values()]
    const found = rows.find((row) => row.references.includes(name))
    // For an image that was never in a registry, the digest in the reference is the image ID.
    const pinned = found ?? images.get(named?.digest ?? '')
    if (pinned !== undefined || !/^[a-f0-9]+$/.test(hex)) return pinned
    const begun = rows.filter((row) => row.id.startsWith(`sha256:${hex}`))
    return begun.length === 1 ? begun[0] : undefined
  }

  /**
   * Returns the local image for a tag, provided that the registry still maps the tag to that image.
   * The check uses a HEAD request, which does not count toward Docker Hub's rate limit.
   */
  async #findIfTagUnchanged(
    image: ImageReference,
    options: Parameters<ImageStore['pull']>[1],
  ): Promise<ImageRow | undefined> {
    const tagged = formatImage(image)
    if (this.#findRow(tagged) === undefined) return undefined
    const name = await findDigest(this.registry, { ...options, image })
    // Look up the image again, because it may have been removed during the request to the registry.
    const row = this.#findRow(tagged)
    if (row === undefined || name === undefined || !row.references.includes(name)) return undefined
    row.usedAtMs = this.#options.clock.nowMs()
    if (options.isKept !== true || row.isKept) return row
    row.isKept = true
    await this.#index.save()
    return row
  }

  #presentRow(reference: string): ImageRow {
    const row = this.#findRow(reference)
    if (row !== undefined) return row
    throw new CodedError('not-found', `No such image: ${reference}`)
  }

  #describe(row: ImageRow): StoredImage {
    return {
      id: row.id,
      references: row.references,
      config: row.document.config,
      document: row.document,
      layers: this.#layers.filesOf(row),
      sizeBytes: this.#index.layersOf(row).reduce((sum, layer) => sum + layer.sizeBytes, 0),
    }
  }

  /** Fetches the missing layers and then registers the image. */
  async #add(incoming: IncomingImage, options: ProgressOptions): Promise<StoredImage> {
    const { source, layers } = incoming
    const document = parseImageDocument(Buffer.from(source).toString('utf8'))
    const { diffIds } = document
    if (diffIds.length !== layers.length) {
      throw new CodedError(
        'invalid-argument',
        `the image has ${layers.length} layers, but its configuration lists ${diffIds.length}`,
      )
    }
    const unpin = this.#layers.pin(diffIds)
    try {
      await this.#layers.fetchAll(diffIds, layers, options)
      return await this.#register(document, incoming)
    } finally {
      unpin()
    }
  }

  async #register(document: ImageDocument, incoming: IncomingImage): Promise<StoredImage> {
    const id = digestOf(incoming.source)
    const row: ImageRow = {
      id,
      document,
      references: incoming.references,
      isKept: incoming.isKept,
      isNamed: false,
      isPushed: incoming.isPushed === true,
      ...(incoming.isCached === true && { isCached: true }),
      usedAtMs: this.#options.clock.nowMs(),
    }
    // A task is about to use a fetched image, and a push is about to build on an unnamed part.
    if (incoming.isPushed !== true || incoming.references.length === 0) this.#collector.spare(id)
    await this.reclaimer.withRoom(0, () => this.#index.add(row, incoming.source))
    return this.#describe(row)
  }

  #savedLayers(row: ImageRow): readonly SavedLayer[] {
    return this.#index.layersOf(row).map((layer) => ({
      ...layer,
      content: () => layerArchive(this.#layers.pathOf(layer)),
    }))
  }

  async *#write(
    wanted: ReadonlyMap<ImageRow, readonly string[]>,
    without: ReadonlySet<string> | undefined,
  ): AsyncGenerator<Uint8Array> {
    const rows = [...wanted.keys()]
    const unpin = this.#layers.pin(rows.flatMap(({ document }) => document.diffIds))
    try {
      const images = await Promise.all(
        rows.map(async (row) => ({
          id: row.id,
          names: wanted.get(row) ?? [],
          source: await this.#index.source(row.id),
          layers: this.#savedLayers(row),
        })),
      )
      yield* writeArchive(images, without)
    } finally {
      unpin()
    }
  }

  /**
   * Runs an operation that adds images. If it fails because the disk is full, the layers that it has
   * added are removed, and the error names this node.
   */
  async #withDiskCleanup<T>(work: () => Promise<T>): Promise<T> {
    try {
      await this.#refresh()
      return await work()
    } catch (error) {
      if (!isDiskFull(error)) throw error
      await this.#collector.removeOrphans()
      if (error instanceof CodedError) throw nodeDiskFull(error)
      const text = `not enough disk space for the image in ${this.#options.directory} (${reasonOf(error)}); ${diskFullRemedy}`
      throw nodeDiskFull(new CodedError('disk-full', text, { cause: error }))
    }
  }

  /** Writes the stream to a temporary file, calls `use`, and removes the file. */
  async #withSpooled<T>(
    source: AsyncIterable<Uint8Array>,
    options: ProgressOptions & { readonly isPlain: boolean },
    use: (archive: FileRange) => Promise<T>,
  ): Promise<T> {
    const { directory, disk } = this.#options
    const path = `${directory}/incoming/archive-${this.#index.nextDirectory()}`
    return await this.#withDiskCleanup(async () => {
      try {
        return await use(await spool(source, path, { ...options, reclaimer: this.reclaimer }))
      } finally {
        await disk.remove(path)
      }
    })
  }
}

/** Builds the configuration of an imported single-layer image. */
function documentOfImport(
  { config = {}, message = 'Imported from -' }: ImportRequest,
  { diffId, nowMs }: { readonly diffId: string; readonly nowMs: number },
): object {
  const created = new Date(nowMs).toISOString()
  return {
    architecture: architectureName(),
    os: 'linux',
    created,
    comment: message,
    config,
    rootfs: { type: 'layers', diff_ids: [diffId] },
    history: [{ created, comment: message }],
  }
}

function missingLayer(at: number): never {
  throw new CodedError('invalid-argument', `the archive lacks layer ${at + 1} of the image`)
}

/**
 * Returns an image reference in the normalized form that the index stores, such as "web:latest" for
 * "web". Returns an empty list if the reference is an image ID.
 */
function tagOf(reference: string): readonly string[] {
  const parsed = parseImage(reference)
  return parsed === undefined ? [] : [formatImage(parsed)]
}

function nameOf(reference: string): string {
  const parsed = parseImage(reference)
  if (parsed === undefined || parsed.digest !== undefined) throw badReference(reference)
  return formatImage(parsed)
}

function badReference(reference: string): CodedError {
  return new CodedError('bad-request', imageFault(reference))
}
