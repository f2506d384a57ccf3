// Defines a delta, from which a node rebuilds a layer's archive with the files of an older layer, the base.
// A delta is a series of segments. Each can be decoded alone, which bounds memory and lets a transfer resume.
//
//   segment: start, 6 | output bytes, 6 | sizes of the five parts, 4 each | plan | rest | matches | gaps | differences
//
// Each part is compressed with zstd. The plan is a JSON list of steps. The other parts encode the literals
// (near-matches.ts), which are the bytes of the archive that no step copies: tar headers and changed files.
// Their dictionary consists of the old files' names and of their changed parts.

import { constants } from 'node:fs'
import { open } from 'node:fs/promises'
import { CodedError } from '../../../../core/base/error.ts'
import { noteFileChunk } from '../../../../net/native/gc-pressure.ts'
import { layerParts, readLayerRecord } from '../layer-record.ts'

/** A file of a layer. Each character of the path represents one byte. */
export interface LayerFile {
  readonly path: string
  readonly size: number
}

/** A delta names files by their position in `files`, so it cannot lead to any other path. */
export interface DeltaBase {
  readonly directory: string
  readonly files: readonly LayerFile[]
}

/** Outputs some literals, and then either copies a range of a base file or adds that range to the dictionary. */
export interface Step {
  readonly literalBytes: number
  readonly isCopy: boolean
  readonly file: number
  readonly offset: number
  readonly length: number
}

export interface SegmentHead {
  /** The offset of the segment's output in the archive. */
  readonly start: number
  readonly outputBytes: number
  readonly partBytes: readonly number[]
}

export const headBytes = 32
/** A file is compared and compressed in slices of this size. */
export const sliceBytes = 1024 * 1024
/** The writer ends a segment at half of each limit, and one more slice always fits. */
export const segmentLimits = {
  literalBytes: 2 * sliceBytes,
  dictionaryBytes: 8 * sliceBytes,
  steps: 8_192,
  planBytes: sliceBytes,
}
/** The list of a base takes about 20 MB at this length. Further files count as new. */
const filesMax = 100_000

/** Lists the files of the layer in this directory. Throws `damaged-data` or a system error. */
export async function readBase(directory: string): Promise<DeltaBase> {
  const files: LayerFile[] = []
  for await (const row of readLayerRecord(`${directory}/${layerParts.record}`)) {
    if (row.type === 'content' && row.size > 0 && files.push(row) === filesMax) break
  }
  return { directory, files }
}

/** Reads a range of a layer's file into the whole buffer. Throws `damaged-data` if the file is too short. */
export async function readRange(
  directory: string,
  { path, offset }: { readonly path: string; readonly offset: number },
  into: Buffer,
): Promise<Buffer> {
  const name = Buffer.from(`${directory}/${layerParts.files}/${path}`, 'latin1')
  const file = await open(name, constants.O_RDONLY | constants.O_NOFOLLOW)
  const { bytesRead } = await file.read(into, 0, into.length, offset).finally(() => file.close())
  noteFileChunk(into.length)
  if (bytesRead === into.length) return into
  throw new CodedError('damaged-data', `a file of the layer in ${directory} was truncated`)
}

export function fileOf({ files }: DeltaBase, position: number): LayerFile {
  const file = files[position]
  if (file === undefined) throw invalidDelta('it names an unknown file')
  return file
}

/** A tar header repeats the name, and usually the size, of the old file. */
function nameOf({ path, size }: LayerFile): string {
  return `${path}\0${size.toString(8).padStart(11, '0')}\0`
}

export function dictionaryBytesOf(base: DeltaBase, { file, isCopy, length }: Step): number {
  return nameOf(fileOf(base, file)).length + (isCopy ? 0 : length)
}

export async function readDictionary(base: DeltaBase, steps: readonly Step[]): Promise<Buffer> {
  // zstd would interpret a dictionary that starts with its magic number, and ignores a very short one.
  let at = 16
  const sizeBytes = steps.reduce((sum, step) => sum + dictionaryBytesOf(base, step), at)
  if (sizeBytes > segmentLimits.dictionaryBytes) throw invalidDelta('a dictionary is too large')
  const dictionary = Buffer.alloc(sizeBytes)
  for (const { file, isCopy, offset, length } of steps) {
    const old = fileOf(base, file)
    at += dictionary.write(nameOf(old), at, 'latin1')
    if (isCopy) continue
    await readRange(base.directory, { ...old, offset }, dictionary.subarray(at, at + length))
    at += length
  }
  return dictionary
}

/** Most steps take the whole of the next file, which this encoding makes repetitive. */
export function encodePlan(base: DeltaBase, steps: readonly Step[]): string {
  return JSON.stringify(
    steps.map(({ literalBytes, isCopy, file, offset, length }, at) => [
      literalBytes,
      Number(isCopy),
      file - (steps[at - 1]?.file ?? 0),
      offset,
      fileOf(base, file).size - offset - length,
    ]),
  )
}

/** Throws `damaged-data`, or the error of the JSON parser. */
export function decodePlan(base: DeltaBase, text: string): readonly Step[] {
  const rows: unknown = JSON.parse(text)
  if (!Array.isArray(rows) || rows.length > segmentLimits.steps) throw invalidDelta('no plan')
  let file = 0
  return rows.map((row: unknown): Step => {
    if (!Array.isArray(row) || row.length !== 5 || !row.every(Number.isSafeInteger))
      throw invalidDelta('a step is malformed')
    const [literalBytes, isCopy, distance, offset, restBytes] = row
    file += distance
    const length = fileOf(base, file).size - offset - restBytes
    if (Math.min(literalBytes, offset, restBytes, length) < 0 || (isCopy && length > sliceBytes))
      throw invalidDelta('a step is out of range')
    return { literalBytes, isCopy: isCopy !== 0, file, offset, length }
  })
}

export function encodeHead({ start, outputBytes, partBytes }: SegmentHead): Buffer {
  const head = Buffer.alloc(headBytes)
  head.writeUIntLE(start, 0, 6)
  head.writeUIntLE(outputBytes, 6, 6)
  for (const [at, bytes] of partBytes.entries()) head.writeUInt32LE(bytes, 12 + 4 * at)
  return head
}

/** Throws `damaged-data`. */
export function decodeHead(head: Buffer): SegmentHead {
  const [start, outputBytes] = [head.readUIntLE(0, 6), head.readUIntLE(6, 6)]
  const partBytes = [12, 16, 20, 24, 28].map((at) => head.readUInt32LE(at))
  // zstd adds less than a percent to data that it cannot compress.
  const isTooLarge =
    bodyBytesOf({ partBytes }) > segmentLimits.literalBytes + segmentLimits.planBytes
  if (outputBytes === 0 || isTooLarge) throw invalidDelta('a segment has an impossible size')
  return { start, outputBytes, partBytes }
}

export function bodyBytesOf({ partBytes }: Pick<SegmentHead, 'partBytes'>): number {
  return partBytes.reduce((sum, bytes) => sum + bytes, 0)
}

export function invalidDelta(reason: string): CodedError {
  return new CodedError('damaged-data', `the delta is invalid: ${reason}`)
}
