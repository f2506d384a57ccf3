// Removes unused images once an hour and when the disk runs low. image-removal.ts decides which
// images to remove.

import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { plausibleMsMin } from '../../../core/base/time.ts'
import type { Clock } from '../../base/clock.ts'
import { type DiskSpace, isDiskFull } from '../disk-reclaimer.ts'
import type { ImageIndex, ImageRow } from './image-index.ts'
import { imagesToCollect, removableImages } from './image-removal.ts'
import type { LayerStore } from './layer-store.ts'
import { partialKeptMs, removeOldPartials } from './partial-layer.ts'

const intervalMs = 3_600_000
/** How long an image is spared after `spare` was called, unless a container uses it sooner. */
const sparedMs = 600_000
/** A partial layer that has not grown for this long may be removed for its space. */
const partialIdleMs = 600_000

export interface ImageCollectorOptions {
  readonly index: ImageIndex
  readonly layers: LayerStore
  /** The directory of partial layers. */
  readonly partial: string
  /** Returns the size and free space of the disk that holds the images. */
  readonly space: () => Promise<DiskSpace>
  /** Brings the marks of the images that services need up to date. */
  readonly refresh: () => Promise<void>
  readonly clock: Clock
  readonly log: Log
}

/** Reports whether an image was last used while the clock was wrong, so its age is unknown. */
function isMisdated({ usedAtMs }: { readonly usedAtMs: number }, nowMs: number): boolean {
  if (nowMs < plausibleMsMin) return false
  return usedAtMs < plausibleMsMin || usedAtMs > nowMs
}

export class ImageCollector {
  readonly #options: ImageCollectorOptions
  /** The steady times at which images were spared, by image ID. */
  readonly #spared = new Map<string, number>()
  #stop: () => void = () => undefined

  constructor(options: ImageCollectorOptions) {
    this.#options = options
  }

  /** Starts periodic collection, which continues until `close` is called. */
  start(): void {
    this.#stop = this.#options.clock.after(intervalMs, () => {
      this.start()
      this.collect().catch((error: unknown) => this.#logFailure(error))
    })
  }

  /** Protects an image that is about to be used from `removeOne`. */
  spare(id: string): void {
    const nowMs = this.#options.clock.steadyMs()
    for (const [other, atMs] of this.#spared)
      if (nowMs - atMs > sparedMs) this.#spared.delete(other)
    this.#spared.set(id, nowMs)
  }

  stopSparing(id: string): void {
    this.#spared.delete(id)
  }

  /**
   * Removes abandoned partial layers, or else the layers that belong to no image, or else the least
   * recently used image. Resolves when the space is free, and returns false if there is nothing to
   * remove.
   */
  async removeOne(): Promise<boolean> {
    const { index, layers, refresh, clock } = this.#options
    if (await this.removeIdlePartials()) return true
    if ((await layers.removeUnused('all')) === 0) {
      await refresh()
      const row = removableImages(index, clock.nowMs()).find(
        ({ id }) => clock.steadyMs() - (this.#spared.get(id) ?? -Infinity) > sparedMs,
      )
      if (row === undefined) return false
      await this.#remove(row)
      await layers.removeUnused('all')
    }
    await layers.awaitRemovals()
    return true
  }

  /** Removes the partial layers of interrupted transfers, and reports whether there were any. */
  removeIdlePartials(idleMs: number = partialIdleMs): Promise<boolean> {
    return removeOldPartials(this.#options.partial, this.#options.clock.nowMs() - idleMs)
  }

  /** Removes the layers that a failed download has left. Failures are logged instead of thrown. */
  async removeOrphans(): Promise<void> {
    await this.#options.layers
      .removeUnused('all')
      .catch((error: unknown) => this.#logFailure(error))
  }

  async collect(): Promise<void> {
    const { index, layers, space, refresh, clock } = this.#options
    await refresh()
    const held = [...index.images.values()].filter(
      (row) => index.holders(row.id).length > 0 || row.isNamed || isMisdated(row, clock.nowMs()),
    )
    for (const row of held) row.usedAtMs = clock.nowMs()
    if (held.length > 0) await index.save()
    const gone = new Set<string>()
    for (const row of imagesToCollect(index, { space: await space(), nowMs: clock.nowMs() })) {
      for (const diffId of row.document.diffIds) gone.add(diffId)
      await this.#remove(row)
    }
    await layers.removeUnused(gone)
    await this.removeIdlePartials(partialKeptMs)
  }

  close(): void {
    this.#stop()
  }

  async #remove(row: ImageRow): Promise<void> {
    this.#options.log('info', 'image.collected', { id: row.id, name: row.references[0] })
    await this.#options.index.remove(row.id).catch((error: unknown) => {
      // The index is saved again when the image's layers are removed.
      if (!isDiskFull(error)) throw error
    })
  }

  #logFailure(error: unknown): void {
    this.#options.log('warn', 'image.collect-failed', { reason: reasonOf(error) })
  }
}
