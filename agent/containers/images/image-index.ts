// Keeps the index of the image store on disk and in memory. The layout survives a power failure at
// any moment:
//
//   layers/17/fs        an unpacked layer, which is valid only once the index lists it
//   configs/HEX         an image configuration, named by its digest
//   index, index.copy   image names and layer directories; each file is replaced atomically
//   holders/HEX.WHO     an empty file that marks the image as used by container WHO; corrected at startup
//   manifests/HEX       a manifest or an index from a registry (manifest-store.ts)
//   incoming/           archives that are being received or fetched
//   reserve             space for rewriting the index, so that images can be removed from a full disk
//   partial/HEX         a partial blob, whose download can resume even after a restart
//   partial/HEX.node    a partial layer from other nodes (partial-layer.ts)
//   partial/*.delta     a delta that this manager has computed (delta/delta-cache.ts)
//
// The index is written last and read first. Files that the index does not list are removed at
// startup. If the index is unreadable, index.copy is used, and layers that the copy does not list
// are moved to layers.damaged/ instead of being removed. An image with unreadable parts keeps its
// names and remaining parts until it is pulled, loaded or removed.

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, record, text } from '../../../core/base/loose-json.ts'
import { digestOf } from '../../base/sha256.ts'
import { removeIfPossible, writeVolatile } from '../../base/volatile-file.ts'
import { type Damages, reasonWithoutRemedy } from '../../storage/damage.ts'
import { type Disk, unlessReadOnly } from '../../storage/disk.ts'
import {
  encodeState,
  LatestFile,
  loadState,
  readWhole,
  replaceFile,
  type StateFile,
} from '../../storage/files.ts'
import { type ImageDocument, parseImageDocument } from './image-config.ts'

export interface LayerRow {
  readonly diffId: string
  /**
   * The name of the layer's directory under layers/. The name is short, because the mount options
   * list all layers of an image and must fit in one memory page. Do not rename this property,
   * because it is stored on disk as `folder`.
   */
  readonly folder: string
  readonly sizeBytes: number
  /** The uncompressed size of the layer's original archive. */
  readonly archiveBytes: number
  usedAtMs: number
}

export interface ImageRow {
  readonly id: string
  readonly document: ImageDocument
  /** The image's names, such as "nginx:1.27" and "nginx@sha256:...". */
  references: readonly string[]
  /** Whether a user pulled or loaded the image. Such an image is never removed automatically. */
  isKept: boolean
  /**
   * Whether the managers have reported that a service uses the image. Such an image is not removed
   * automatically.
   */
  isNamed: boolean
  /** Whether a user pushed the image to this node and no service has used it yet. */
  isPushed?: boolean
  /** Whether this manager has pulled the image for other nodes (agent/peers/registry-cache.ts). */
  isCached?: boolean
  usedAtMs: number
}

/** The index entry of an image with unreadable parts. */
interface DamagedRow {
  readonly row: JsonRecord
  references: readonly string[]
  /**
   * The digests of the image's layers. They are undefined if the image configuration is unreadable
   * and no other file lists them.
   */
  readonly diffIds: readonly string[] | undefined
}

export interface ImageIndexOptions {
  readonly disk: Disk
  readonly directory: string
  readonly damages: Damages
  /**
   * The disk space reserved for the index. The default is enough for two copies of an index with a
   * few thousand layers.
   */
  readonly reserveBytes?: number
}

const usualReserveBytes = 2 * 1024 * 1024
/** Matches the directory names of complete layers and of layers that are being unpacked. */
const directoryPattern = /^(new-)?\d+$/

export class ImageIndex {
  readonly images = new Map<string, ImageRow>()
  readonly layers = new Map<string, LayerRow>()
  readonly #holders = new Map<string, Set<string>>()
  readonly #lost = new Map<string, DamagedRow>()
  readonly #disk: Disk
  readonly #directory: string
  readonly #damages: Damages
  readonly #reserveBytes: number
  /**
   * The backup copy of the index. It is written in the background after the index has been written.
   */
  readonly #copy: LatestFile
  #lastDirectory = 0
  #saving: Promise<void> = Promise.resolve()

  private constructor(options: ImageIndexOptions) {
    const { disk, directory, damages, reserveBytes = usualReserveBytes } = options
    this.#reserveBytes = reserveBytes
    this.#copy = new LatestFile(disk, `${directory}/index.copy`)
    this.#disk = disk
    this.#directory = directory
    this.#damages = damages
  }

  /** Reads the index. Images with unreadable parts are reported as damaged and cannot be used. */
  static async open(options: ImageIndexOptions): Promise<ImageIndex> {
    const { disk, directory } = options
    const index = new ImageIndex(options)
    for (const part of ['layers', 'configs', 'holders', 'partial']) {
      await disk.makeDirectory(`${directory}/${part}`)
    }
    await disk.syncDirectory(directory).catch(unlessReadOnly)
    const { saved, isWhole } = await index.#read()
    const names = await index.#directoriesThere()
    const directories = new Set(
      names ?? list(saved['layers']).map((row) => text(record(row)['folder'])),
    )
    for (const row of list(saved['layers']).map(record)) {
      if (!directories.has(text(row['folder']))) continue
      index.layers.set(text(row['diffId']), {
        diffId: text(row['diffId']),
        folder: text(row['folder']),
        sizeBytes: number(row['sizeBytes']),
        archiveBytes: number(row['archiveBytes']),
        usedAtMs: number(row['usedAtMs']),
      })
    }
    for (const row of list(saved['images']).map(record)) await index.#openImage(row)
    for (const name of directories)
      index.#lastDirectory = Math.max(index.#lastDirectory, Number(name) || 0)
    // The `holders` directory records which containers use which images. A failure to list it can
    // be ignored, because containers register their images again whenever the agent starts.
    for (const name of await disk.list(`${directory}/holders`).catch(() => [])) {
      const dot = name.indexOf('.')
      index.#holdersOf(`sha256:${name.slice(0, dot)}`).add(name.slice(dot + 1))
    }
    if (!isWhole) await index.#setUnlistedAside()
    await index.#keepReserve()
    return index
  }

  /**
   * Reads the index, or the copy of the index as a fallback. `isWhole` is false if entries may be
   * missing from the result.
   */
  async #read(): Promise<{ readonly saved: JsonRecord; readonly isWhole: boolean }> {
    const path = `${this.#directory}/index`
    const remedy =
      'the backup copy of the index is used instead; pull or load any missing images again'
    let index: StateFile | undefined
    try {
      index = await loadState(this.#disk, path)
    } catch (error) {
      // The damaged index file is renamed so that it is not overwritten. A failed rename can be
      // ignored, because a later attempt to overwrite the file would fail too.
      await this.#damages
        .setAside({ path, reason: reasonWithoutRemedy(error), remedy })
        .catch(() => undefined)
    }
    if (index?.type === 'value') return { saved: record(index.value), isWhole: true }
    const copy = await loadState(this.#disk, `${path}.copy`).catch(() => undefined)
    // A missing index file does not prove that the image store is new. The store is new only if the
    // backup copy of the index is missing too. That copy is written after the index.
    const isNew = index !== undefined && copy?.type === 'absent'
    if (index !== undefined && !isNew) {
      this.#damages.report({ path, reason: 'the file is missing', remedy })
    }
    return { saved: record(copy?.type === 'value' ? copy.value : undefined), isWhole: isNew }
  }

  /**
   * Lists the layer directories. Returns undefined if they cannot be listed. In that case, the
   * layers in the index are assumed to exist.
   */
  async #directoriesThere(): Promise<readonly string[] | undefined> {
    const path = `${this.#directory}/layers`
    try {
      return (await this.#disk.list(path)).filter((name) => directoryPattern.test(name))
    } catch (error) {
      const remedy =
        'containers that use these images may fail to start until the directory is readable'
      this.#damages.report({ path, reason: reasonOf(error), remedy })
      return undefined
    }
  }

  async #setUnlistedAside(): Promise<void> {
    const directory = `${this.#directory}/layers`
    const remedy = 'check that none of your images is missing, and then delete it'
    for (const name of await this.unlistedDirectories()) {
      const damage = {
        path: `${directory}/${name}`,
        reason: 'the index does not list this layer',
        remedy,
      }
      await this.#damages.setAside(damage, `${directory}.damaged`).catch(() => undefined)
    }
  }

  async #openImage(row: JsonRecord): Promise<void> {
    const id = text(row['id'])
    const references = list(row['references']).map(text)
    let diffIds = Array.isArray(row['diffIds']) ? row['diffIds'].map(text) : undefined
    try {
      const document = parseImageDocument(Buffer.from(await this.source(id)).toString('utf8'))
      const missing = document.diffIds.find((diffId) => !this.layers.has(diffId))
      diffIds = [...document.diffIds]
      if (missing !== undefined) throw new Error(`its layer ${missing} is missing`)
      const { isKept, isNamed, isPushed, isCached, usedAtMs } = row
      const rest = {
        isKept: isKept === true,
        isNamed: isNamed === true,
        ...(typeof isPushed === 'boolean' ? { isPushed } : {}),
        ...(isCached === true && { isCached }),
        usedAtMs: number(usedAtMs),
      }
      this.images.set(id, { id, document, references, ...rest })
    } catch (error) {
      this.#lost.set(id, { row, references, diffIds })
      const name = references[0] ?? id
      const remedy = `load or pull ${name} again, or remove the image with "agent image rm ${name}"`
      this.#damages.report({ path: `image ${name}`, reason: reasonOf(error), remedy })
    }
  }

  /** Returns the exact bytes of an image's configuration. Throws `damaged-data`. */
  async source(id: string): Promise<Uint8Array> {
    const bytes = await readWhole(this.#disk, this.#documentPath(id))
    if (bytes !== undefined && digestOf(bytes) === id) return bytes
    const why = bytes === undefined ? 'is missing' : 'was modified'
    throw new CodedError('damaged-data', `the configuration of ${id} ${why}; load the image again`)
  }

  /**
   * Returns the directories in layers/ that the index does not list. Such directories are left
   * behind by a crash or an interrupted removal.
   */
  async unlistedDirectories(): Promise<readonly string[]> {
    const known = new Set([...this.layers.values()].map((layer) => layer.folder))
    return ((await this.#directoriesThere()) ?? []).filter((name) => !known.has(name))
  }

  /** Returns an unused name for a layer directory. */
  nextDirectory(): string {
    this.#lastDirectory += 1
    return String(this.#lastDirectory)
  }

  /** Adds an image, or adds new names to an existing image. Resolves when the change is on disk. */
  async add(row: ImageRow, source: Uint8Array): Promise<void> {
    await this.#serialized(async () => {
      if (!this.images.has(row.id)) {
        await replaceFile(this.#disk, this.#documentPath(row.id), source)
      }
      const lost = this.#lost.get(row.id)
      this.#lost.delete(row.id)
      // No wait may separate this lookup from the replacement of the row, because another pull or a
      // tag may change the same image.
      const known = this.images.get(row.id)
      const names = [known, row, lost].flatMap((each) => each?.references ?? [])
      this.takeNames(row.references)
      row.references = [...new Set(names)]
      row.isKept ||= known?.isKept === true || lost?.row['isKept'] === true
      row.isNamed ||= known?.isNamed === true
      if (known?.isPushed === true) row.isPushed = true
      if (known?.isCached === true) row.isCached = true
      this.images.set(row.id, row)
      await this.#write()
      await this.#keepReserve()
    })
  }

  /** Writes the current index to disk. */
  async save(): Promise<void> {
    await this.#serialized(() => this.#write())
  }

  /**
   * Writes the index after a removal. If the disk is full, this method makes room by deleting a
   * file that exists only to reserve space.
   */
  async saveAfterRemoval(): Promise<void> {
    await this.#serialized(async () => {
      try {
        await this.#write()
      } catch (error) {
        if (!hasCode(error, 'disk-full')) throw error
        await this.#disk.remove(`${this.#directory}/reserve`)
        await this.#write()
      }
    })
  }

  /**
   * Creates the file that reserves disk space for rewriting the index. Does nothing if the file
   * exists or the disk has too little space.
   */
  async #keepReserve(): Promise<void> {
    const path = `${this.#directory}/reserve`
    try {
      if ((await this.#disk.list(this.#directory)).includes('reserve')) return
      const file = await this.#disk.open(path, 'create')
      await file.write(0, new Uint8Array(this.#reserveBytes)).finally(() => file.close())
    } catch {
      await this.#disk.remove(path)
    }
  }

  /** Runs changes to the index files one at a time. */
  async #serialized(change: () => Promise<void>): Promise<void> {
    const saving = this.#saving.catch(() => undefined).then(change)
    this.#saving = saving
    await saving
  }

  async #write(): Promise<void> {
    const images = [...this.images.values()].map(({ document, ...row }) => ({
      ...row,
      diffIds: document.diffIds,
    }))
    const lost = [...this.#lost.values()].map(({ row, references }) => ({ ...row, references }))
    const value = { layers: [...this.layers.values()], images: [...images, ...lost] }
    const path = `${this.#directory}/index`
    const bytes = encodeState({ value })
    await replaceFile(this.#disk, path, bytes)
    // A failure to write the backup copy of the index is harmless. If an outdated copy is ever
    // used, the layers that are missing from that copy are moved to layers.damaged/ instead of
    // being deleted.
    void this.#copy.put(bytes)
  }

  /** Removes the given names from all images, because a name can belong to only one image. */
  takeNames(names: readonly string[]): void {
    for (const row of [...this.images.values(), ...this.#lost.values()]) {
      row.references = row.references.filter((name) => !names.includes(name))
    }
  }

  /**
   * Finds the damaged image that has one of these names, and removes it from the index. Returns the
   * image's ID, or undefined if there is no such image.
   */
  async removeDamaged(names: readonly string[]): Promise<string | undefined> {
    const found = [...this.#lost].find(([id, { references }]) =>
      [id, id.slice(7), ...references].some((each) => names.includes(each)),
    )
    if (found === undefined) return undefined
    this.#lost.delete(found[0])
    await this.saveAfterRemoval()
    return found[0]
  }

  /** Removes an image from the index. Its layers remain until unused layers are collected. */
  async remove(id: string): Promise<void> {
    this.images.delete(id)
    await this.saveAfterRemoval()
    await this.#disk.remove(this.#documentPath(id))
  }

  /** Returns the layers that no image uses. */
  unusedLayers(): readonly LayerRow[] {
    const lost = [...this.#lost.values()].map(({ diffIds }) => diffIds)
    // If the layers of a damaged image are unknown, any layer might belong to that image, so no
    // layer counts as unused.
    if (lost.includes(undefined)) return []
    const known = [...this.images.values()].flatMap(({ document }) => document.diffIds)
    const used = new Set([...known, ...lost.flatMap((diffIds) => diffIds ?? [])])
    return [...this.layers.values()].filter((layer) => !used.has(layer.diffId))
  }

  /** Returns the layers of a stored image, lowest first. */
  layersOf({ document }: ImageRow): readonly LayerRow[] {
    return document.diffIds.flatMap((diffId) => this.layers.get(diffId) ?? [])
  }

  hold(id: string, holder: string): void {
    if (!this.images.has(id)) throw new CodedError('not-found', `No such image: ${id}`)
    if (this.#holdersOf(id).has(holder)) return
    // The next start corrects the records on disk, so a failure to change one is harmless.
    writeVolatile(this.#holderPath(id, holder), '').catch(() => undefined)
    this.#holdersOf(id).add(holder)
  }

  /**
   * Replaces the records of which containers use which images. `all` maps each container to the ID
   * of its image, or to undefined if the image is unknown.
   */
  settleHolders(all: ReadonlyMap<string, string | undefined>): void {
    for (const id of this.#holders.keys()) {
      for (const holder of this.holders(id)) {
        const isRight = all.has(holder) && (all.get(holder) ?? id) === id
        if (!isRight) this.release(id, holder)
      }
    }
    for (const [holder, id] of all) {
      if (id !== undefined && this.images.has(id)) this.hold(id, holder)
    }
  }

  release(id: string, holder: string): void {
    removeIfPossible(this.#holderPath(id, holder)).catch(() => undefined)
    this.#holdersOf(id).delete(holder)
  }

  holders(id: string): readonly string[] {
    return [...(this.#holders.get(id) ?? [])]
  }

  #holdersOf(id: string): Set<string> {
    const holders = this.#holders.get(id) ?? new Set()
    this.#holders.set(id, holders)
    return holders
  }

  #holderPath(id: string, holder: string): string {
    if (!/^[\w-][\w.-]{0,127}$/.test(holder)) {
      throw new CodedError(
        'invalid-argument',
        `${JSON.stringify(holder)} is not a valid name for the holder of an image`,
      )
    }
    return `${this.#directory}/holders/${hexOf(id)}.${holder}`
  }

  #documentPath(id: string): string {
    return `${this.#directory}/configs/${hexOf(id)}`
  }
}

function hexOf(id: string): string {
  if (!/^sha256:[a-f0-9]{64}$/.test(id)) throw new CodedError('not-found', `No such image: ${id}`)
  return id.slice(7)
}
