// Removes unused images once an hour and when the disk is full. image-removal.ts decides which
// images to remove.

import { reasonOf } from '../../../core/base/error.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { plausibleMsMin } from '../../../core/base/time.ts'
import type { Clock } from '../../base/clock.ts'
import type { ImageIndex } from './image-index.ts'
import { type DiskSpace, imagesToCollect } from './image-removal.ts'
import type { LayerStore } from './layer-store.ts'

const intervalMs = 3_600_000

export interface ImageCollectorOptions {
  readonly index: ImageIndex
  readonly layers: LayerStore
  /** Returns the size and free space of the disk that holds the images. */
  readonly space: () => Promise<DiskSpace>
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

  /** Frees as much disk space as possible. Failures are logged instead of thrown. */
  async freeSpace(): Promise<void> {
    try {
      await this.#options.layers.removeUnused('all')
      await this.collect()
    } catch (error) {
      this.#logFailure(error)
    }
  }

  async collect(): Promise<void> {
    const { index, layers, space, clock, log } = this.#options
    const held = [...index.images.values()].filter(
      (row) => index.holders(row.id).length > 0 || row.isNamed || isMisdated(row, clock.nowMs()),
    )
    for (const row of held) row.usedAtMs = clock.nowMs()
    if (held.length > 0) await index.save()
    const gone = new Set<string>()
    for (const row of imagesToCollect(index, { space: await space(), nowMs: clock.nowMs() })) {
      log('info', 'image.collected', { id: row.id, name: row.references[0] })
      for (const diffId of row.document.diffIds) gone.add(diffId)
      await index.remove(row.id)
    }
    await layers.removeUnused(gone)
  }

  close(): void {
    this.#stop()
  }

  #logFailure(error: unknown): void {
    this.#options.log('warn', 'image.collect-failed', { reason: reasonOf(error) })
  }
}
