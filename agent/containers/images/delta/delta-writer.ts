// Computes the delta between two unpacked layers (delta-format.ts), and rates how well a base suits a layer.

import { promisify } from 'node:util'
import { constants, zstdCompress } from 'node:zlib'
import { layerParts, readLayerRecord } from '../layer-record.ts'
import {
  type DeltaBase,
  dictionaryBytesOf,
  encodeHead,
  encodePlan,
  fileOf,
  type LayerFile,
  readDictionary,
  readRange,
  type Step,
  segmentLimits,
  sliceBytes,
} from './delta-format.ts'
import { findNearMatches } from './near-matches.ts'

const compress = promisify(zstdCompress)
/** The window covers the dictionary and the literals. The checksum reveals a damaged file in the dictionary. */
const params = {
  [constants.ZSTD_c_compressionLevel]: 9,
  [constants.ZSTD_c_windowLog]: 24,
  [constants.ZSTD_c_hashLog]: 20,
  [constants.ZSTD_c_checksumFlag]: 1,
}

/**
 * Returns the bytes of the layer's files that have a predecessor in the base. A file of another size counts
 * at most half, and less the more the sizes differ, so that a larger unrelated file loses against the older version.
 */
export function rateBase(base: Pick<DeltaBase, 'files'>, files: readonly LayerFile[]): number {
  const find = predecessorFinder(base)
  return files.reduce((sum, file) => {
    const { size = 0 } = base.files[find(file) ?? -1] ?? {}
    if (size === file.size) return sum + size
    return sum + (file.size * Math.min(size, file.size)) / Math.max(size, file.size) / 2
  }, 0)
}

/** Returns a function that finds a file's older version, even if its path contains a version or a hash. */
function predecessorFinder({
  files,
}: Pick<DeltaBase, 'files'>): (file: LayerFile) => number | undefined {
  const stemOf = (path: string): string => path.replace(/[\da-f]{6,}|\d+/gi, '0')
  const byPath = new Map(files.map(({ path }, at) => [path, at]))
  const byStem = new Map(files.map(({ path }, at) => [stemOf(path), at]))
  return ({ path }) => byPath.get(path) ?? byStem.get(stemOf(path))
}

/**
 * Yields the segments of the delta to the layer in `directory`. A thorough delta of a program has about half
 * the size, and takes three times as long. Throws `damaged-data` or a system error.
 */
export async function* writeDelta(
  base: DeltaBase,
  directory: string,
  { isThorough = true } = {},
): AsyncGenerator<Buffer> {
  const find = predecessorFinder(base)
  const segment = new Segment(base)
  for await (const row of readLayerRecord(`${directory}/${layerParts.record}`)) {
    const sizeBytes = row.type === 'rest' ? row.bytes.length : row.size
    for (let offset = 0; offset < sizeBytes; offset += sliceBytes) {
      if (row.type === 'rest') segment.addLiteral(row.bytes.subarray(offset, offset + sliceBytes))
      else {
        const slice = Buffer.allocUnsafe(Math.min(sliceBytes, sizeBytes - offset))
        await readRange(directory, { ...row, offset }, slice)
        await segment.addSlice(slice, { file: find(row), offset, sizeBytes })
      }
      if (segment.isFull) yield await segment.finish(isThorough)
    }
  }
  if (!segment.isEmpty) yield await segment.finish(isThorough)
}

class Segment {
  readonly #base: DeltaBase
  readonly #literals = Buffer.allocUnsafe(segmentLimits.literalBytes)
  #start = 0
  #steps: Step[] = []
  #bytes = { output: 0, literal: 0, planned: 0, dictionary: 0 }

  constructor(base: DeltaBase) {
    this.#base = base
  }

  get isEmpty(): boolean {
    return this.#bytes.output === 0
  }

  get isFull(): boolean {
    return (
      this.#bytes.literal >= segmentLimits.literalBytes / 2 ||
      this.#bytes.dictionary >= segmentLimits.dictionaryBytes / 2 ||
      this.#steps.length >= segmentLimits.steps / 2
    )
  }

  addLiteral(bytes: Uint8Array): void {
    this.#literals.set(bytes, this.#bytes.literal)
    this.#bytes.literal += bytes.length
    this.#bytes.output += bytes.length
  }

  /** Adds the slice at `offset` of a file with `sizeBytes`, whose predecessor is `file`. */
  async addSlice(
    slice: Buffer,
    of: { readonly file: number | undefined; readonly offset: number; readonly sizeBytes: number },
  ): Promise<void> {
    const { file, offset, sizeBytes } = of
    if (file === undefined) return this.addLiteral(slice)
    const [old, { length }] = [fileOf(this.#base, file), slice]
    if (old.size === sizeBytes) {
      const into = Buffer.allocUnsafe(length)
      if (slice.equals(await readRange(this.#base.directory, { ...old, offset }, into))) {
        this.#bytes.output += length
        return this.#addStep({ isCopy: true, file, offset, length })
      }
    }
    // The parts of a file move roughly in proportion to its growth.
    const middle = Math.floor((offset * old.size) / sizeBytes)
    const from = Math.max(0, middle - sliceBytes)
    const until = Math.min(old.size, middle + 2 * sliceBytes)
    this.#addStep({ isCopy: false, file, offset: from, length: until - from })
    this.addLiteral(slice)
  }

  #addStep(range: Omit<Step, 'literalBytes'>): void {
    const step = { ...range, literalBytes: this.#bytes.literal - this.#bytes.planned }
    this.#steps.push(step)
    this.#bytes.planned = this.#bytes.literal
    this.#bytes.dictionary += dictionaryBytesOf(this.#base, step)
  }

  /** Returns the encoded segment, and begins the next one. */
  async finish(isThorough: boolean): Promise<Buffer> {
    const [start, { output: outputBytes, literal }] = [this.#start, this.#bytes]
    const dictionary = await readDictionary(this.#base, this.#steps)
    const data = this.#literals.subarray(0, literal)
    const plain = await compress(data, { params, dictionary })
    // The search is not worth its time for a delta that is already tiny.
    const near =
      isThorough && plain.length > literal / 100 ? await encodeNear(data, dictionary) : undefined
    const literals = near && Buffer.concat(near).length < plain.length ? near : [plain]
    const plan = await compress(encodePlan(this.#base, this.#steps), { params })
    this.#start += outputBytes
    this.#steps = []
    this.#bytes = { output: 0, literal: 0, planned: 0, dictionary: 0 }
    const parts = [plan, ...literals]
    const head = { start, outputBytes, partBytes: parts.map(({ length }) => length) }
    return Buffer.concat([encodeHead(head), ...parts])
  }
}

/** Returns the parts of a segment after its plan, or undefined if the literals have few near matches. */
async function encodeNear(
  literals: Buffer,
  dictionary: Buffer,
): Promise<readonly Buffer[] | undefined> {
  const { rest, matches, gaps, differences } = await findNearMatches(literals, dictionary)
  if (rest.length > literals.length * 0.9) return undefined
  const parts = [await compress(rest, { params, dictionary })]
  const strong = { params: { [constants.ZSTD_c_compressionLevel]: 16 } }
  for (const part of [matches, gaps, differences]) parts.push(await compress(part, strong))
  return parts
}
