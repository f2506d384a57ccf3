// Chooses the base of a delta on a manager, and supplies that delta (agent/containers/images/delta).
//
// A delta reveals what its base has in common with the layer. A node must therefore prove that it has the
// configuration of the base's image, which it can only have got with the right to fetch that whole image.

import { hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import { collectEagerly } from '../../net/native/gc-pressure.ts'
import { exists } from '../base/async-files.ts'
import { optimizeHotLoops } from '../base/small-machine.ts'
import { DeltaCache } from '../containers/images/delta/delta-cache.ts'
import { type LayerFile, readBase } from '../containers/images/delta/delta-format.ts'
import { rateBase, writeDelta } from '../containers/images/delta/delta-writer.ts'
import { layerParts } from '../containers/images/layer-record.ts'
import type { UnpackedLayers } from '../containers/neighbor-images.ts'
import { type HeldImage, proofOf } from './image-streams.ts'

/** A base that has less of a layer than this share is not worth the slower compression. */
const shareMin = 0.05
const ratingsMax = 4_096

export class DeltaSender {
  readonly #layers: UnpackedLayers
  readonly #log: Log
  readonly #cache: DeltaCache
  /** The results of `rateBase` as shares of the layer, by the digests of the layer and the base. */
  readonly #ratings = new Map<string, number>()
  readonly #raters = createSemaphore(1)

  constructor(layers: UnpackedLayers, log: Log) {
    this.#layers = layers
    this.#log = log
    this.#cache = new DeltaCache(layers.partialDirectory)
  }

  /** Returns the digest of the best base among the layers of the requester's images, if any is worthwhile. */
  async chooseBase(
    diffId: string,
    held: readonly HeldImage[],
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const candidates = new Set<string>()
    for (const { id, proof } of held) {
      const image = await this.#layers.describe(id).catch(() => undefined)
      if (image !== undefined && proofOf(image.source) === proof)
        for (const each of image.diffIds) candidates.add(each)
    }
    return await this.#raters.run(async () => {
      let files: Promise<readonly LayerFile[]> | undefined
      let best: { readonly base?: string; readonly share: number } = { share: shareMin }
      if (this.#ratings.size > ratingsMax) this.#ratings.clear()
      for (const base of candidates) {
        const key = `${diffId} ${base}`
        if (!this.#ratings.has(key)) {
          files ??= this.#filesOf(diffId)
          this.#ratings.set(key, await this.#rate(base, await files))
        }
        const share = this.#ratings.get(key) ?? 0
        if (share > best.share) best = { base, share }
      }
      return best.base
    }, signal)
  }

  /** Yields the delta for the archive from `offset` on. It ends early if the delta cannot be computed. */
  read(
    pair: { readonly diffId: string; readonly base: string },
    {
      isThorough,
      ...request
    }: {
      readonly offset: number
      readonly skip: number
      readonly isThorough: boolean
      readonly signal: AbortSignal
    },
  ): AsyncIterable<Uint8Array> {
    const { diffId, base } = pair
    const onFailure = (error: unknown): void => {
      // Any other failure, such as a full disk, may be over when the next node asks.
      if (hasCode(error, 'damaged-data')) this.#ratings.set(`${diffId} ${base}`, 0)
      this.#log('warn', 'image.delta-failed', { layer: diffId, base, reason: reasonOf(error) })
    }
    const compute = (): AsyncIterable<Uint8Array> => this.#compute(diffId, base, isThorough)
    const name = `${diffId.slice(7)}-${base.slice(7)}`
    return this.#cache.read(name, { ...request, compute, onFailure })
  }

  async *#compute(diffId: string, base: string, isThorough: boolean): AsyncGenerator<Uint8Array> {
    const old = await readBase(this.#layers.directoryOf(base))
    let sizeBytes = 0
    const [stopCollecting, stopOptimizing] = [collectEagerly(), optimizeHotLoops()]
    try {
      for await (const segment of writeDelta(old, this.#layers.directoryOf(diffId), {
        isThorough,
      })) {
        sizeBytes += segment.length
        yield segment
      }
    } finally {
      stopCollecting()
      stopOptimizing()
    }
    this.#log('info', 'image.delta-made', { layer: diffId, base, bytes: sizeBytes })
  }

  async #rate(base: string, files: readonly LayerFile[]): Promise<number> {
    const totalBytes = files.reduce((sum, { size }) => sum + size, 1)
    return rateBase({ files: await this.#filesOf(base) }, files) / totalBytes
  }

  /** Returns no files for a layer that is unreadable, or that cannot be rebuilt from its files. */
  async #filesOf(diffId: string): Promise<readonly LayerFile[]> {
    try {
      const directory = this.#layers.directoryOf(diffId)
      if (await exists(`${directory}/${layerParts.archive}`)) return []
      return (await readBase(directory)).files
    } catch {
      return []
    }
  }
}
