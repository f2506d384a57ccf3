// Unpacked layers. Each is fetched and unpacked once, whatever images have it, and removed when no image
// needs it:
//
//   archive --> unpack --> layers/new-N --> layers/N --> index

import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { createSemaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import { type Disk, isNoSpace } from '../../storage/disk.ts'
import type { ImageIndex, ImageRow, LayerRow } from './image-index.ts'
import { layersToCollect } from './image-removal.ts'
import { hasImplied } from './implied-directories.ts'
import type { LayerSource, ProgressOptions } from './incoming-image.ts'
import { layerParts } from './layer-record.ts'
import { createUnpacker, type FileRange, type Unpacker } from './unpack.ts'

/** Of one layer; the largest images that are in use have some ten gigabytes in all. */
const usualLimits = { bytesMax: 64 * 1024 ** 3, entriesMax: 1_000_000 }
/** Layers that are fetched at once. */
const fetchesMax = 3

export type LayerLimits = typeof usualLimits

export interface LayerStoreOptions {
  /** Where the folders of all layers are. */
  readonly directory: string
  readonly index: ImageIndex
  readonly disk: Disk
  readonly clock: Clock
  readonly log: Log
  readonly limits?: Partial<LayerLimits> | undefined
}

export class LayerStore {
  readonly #options: LayerStoreOptions
  readonly #index: ImageIndex
  readonly #limits: LayerLimits
  readonly #unpacker: Unpacker
  readonly #fetches = createSemaphore(fetchesMax)
  /** Layers that are being fetched and unpacked, by diff id. */
  readonly #underWay = new Map<string, Promise<unknown>>()
  /** How many images on their way in or out need a layer: it is not removed meanwhile. */
  readonly #pins = new Map<string, number>()
  readonly #closing = new AbortController()

  constructor(options: LayerStoreOptions) {
    this.#options = options
    this.#index = options.index
    this.#limits = { ...usualLimits, ...options.limits }
    this.#unpacker = createUnpacker(options.clock)
  }

  /** Removes what the index does not name: left by a crash, or by a removal that it cut short. */
  async removeLeftovers(): Promise<void> {
    for (const name of await this.#index.rubbish()) this.#removeInBackground(this.#pathOf(name))
  }

  /** The folders with an image's files, the top layer first. */
  filesOf(row: ImageRow): readonly string[] {
    return this.#index
      .layersOf(row)
      .map((layer) => `${this.#pathOf(layer.folder)}/${layerParts.files}`)
      .reverse()
  }

  pathOf(layer: LayerRow): string {
    return this.#pathOf(layer.folder)
  }

  /** Keeps these layers until the returned function is called. */
  pin(diffIds: readonly string[]): () => void {
    this.#countPins(diffIds, 1)
    return () => this.#countPins(diffIds, -1)
  }

  /** Brings all layers that are missing. The first failure ends the others, and is thrown. */
  async bringAll(
    diffIds: readonly string[],
    sources: readonly LayerSource[],
    options: ProgressOptions,
  ): Promise<void> {
    const failed = new AbortController()
    const signal = AbortSignal.any([options.signal, failed.signal])
    await Promise.all(
      diffIds.map(async (diffId, at) => {
        const source = sources[at]
        if (source === undefined) return
        await this.#bring(diffId, source, { ...options, signal }).catch((error: unknown) => {
          failed.abort(error)
          throw error
        })
      }),
    )
    await this.#settle(diffIds, options.signal)
  }

  /** Folders that a layer has not described get owner and mode from those below. */
  async #settle(diffIds: readonly string[], signal: AbortSignal): Promise<void> {
    const rows = diffIds.flatMap((diffId) => this.#index.layers.get(diffId) ?? [])
    const layers = rows.map((row) => this.pathOf(row))
    if (layers.some(hasImplied)) await this.#unpacker.run({ type: 'settle', layers }, signal)
  }

  /** Unpacks a layer unless it is there. `diffId` is undefined if only unpacking will tell. */
  async add(
    archive: FileRange,
    diffId: string | undefined,
    signal: AbortSignal,
  ): Promise<LayerRow> {
    const { disk, clock, directory } = this.#options
    const name = this.#index.nextDirectory()
    const into = this.#pathOf(`new-${name}`)
    try {
      const wanted = diffId === undefined ? {} : { diffId }
      const result = await this.#unpacker.run(
        { type: 'unpack', archive, into, ...wanted, limits: this.#limits },
        signal,
      )
      const known = this.#index.layers.get(result.diffId)
      if (known !== undefined) {
        this.#removeInBackground(into)
        return known
      }
      await disk.rename(into, this.#pathOf(name))
      await disk.syncDirectory(directory)
      const layer = { ...result, folder: name, usedAtMs: clock.nowMs() }
      this.#index.layers.set(layer.diffId, layer)
      // Known from now on: a pull that breaks off goes on from here, also after a restart.
      await this.#index.save()
      return layer
    } catch (error) {
      this.#removeInBackground(into)
      throw error
    }
  }

  /**
   * Removes layers that no image needs: all, or those of images that have `gone` and those that no pull has
   * come back for. Returns their bytes.
   */
  async removeUnused(gone: ReadonlySet<string> | 'all'): Promise<number> {
    const nowMs = this.#options.clock.nowMs()
    const unused = layersToCollect(this.#index, { nowMs, gone }).filter(
      ({ diffId }) => !this.#pins.has(diffId),
    )
    if (unused.length === 0) return 0
    for (const { diffId } of unused) this.#index.layers.delete(diffId)
    // First forgotten, then removed: a crash in between leaves a folder without a name, not half a layer.
    await this.#index.saveLess()
    for (const layer of unused) this.#removeInBackground(this.pathOf(layer))
    return unused.reduce((sum, layer) => sum + layer.sizeBytes, 0)
  }

  async close(): Promise<void> {
    this.#closing.abort(new CodedError('unavailable', 'the image store is closed'))
    await this.#unpacker.close()
  }

  /** One of those who want the same layer brings it; the others wait, and look again. */
  async #bring(diffId: string, source: LayerSource, options: ProgressOptions): Promise<void> {
    const others = this.#underWay
    for (let other = others.get(diffId); other !== undefined; other = others.get(diffId)) {
      await untilAborted(
        other.catch(() => undefined),
        options.signal,
      )
    }
    if (this.#index.layers.has(diffId)) {
      return options.onProgress?.({ layer: source.name, status: 'Already exists' })
    }
    const work = this.#fetchAndUnpack(diffId, source, options)
    this.#underWay.set(diffId, work)
    await work.finally(() => this.#underWay.delete(diffId))
  }

  async #fetchAndUnpack(
    diffId: string,
    source: LayerSource,
    { signal, onProgress }: ProgressOptions,
  ): Promise<void> {
    const layer = source.name
    try {
      const archive = await this.#fetches.run(() => source.fetch(signal), signal)
      onProgress?.({ layer, status: 'Extracting', currentBytes: 0, totalBytes: archive.size })
      await this.add(archive, diffId, signal)
      await source.done?.()
      onProgress?.({ layer, status: 'Pull complete' })
    } catch (error) {
      // What has come of it is kept for the next pull, but not on a disk that is full.
      if (isDiskFull(error)) await source.done?.()
      throw error
    }
  }

  #countPins(diffIds: readonly string[], change: 1 | -1): void {
    for (const diffId of diffIds) {
      const count = (this.#pins.get(diffId) ?? 0) + change
      if (count === 0) this.#pins.delete(diffId)
      else this.#pins.set(diffId, count)
    }
  }

  /** In the unpacker's thread, and nobody waits: it may be a million files. */
  #removeInBackground(path: string): void {
    const { signal } = this.#closing
    this.#unpacker.run({ type: 'remove', path }, signal).catch((error: unknown) => {
      // It is found again at the next start.
      if (signal.aborted) return
      this.#options.log('warn', 'image.rubbish', { path, reason: reasonOf(error) })
    })
  }

  #pathOf(name: string): string {
    return `${this.#options.directory}/${name}`
  }
}

export function isDiskFull(error: unknown): boolean {
  return hasCode(error, 'disk-full') || isNoSpace(error)
}
