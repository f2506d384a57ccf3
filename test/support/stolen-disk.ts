// Checks what a stolen disk of a node would reveal, possibly together with an older copy of that
// disk. It reads every file in the directory, tries every key that it finds on the encrypted data,
// and repeats this with the keys that it decrypts.

import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { readImage, sectorsOf, segmentBytes, segmentSectors } from '../../agent/storage/segment.ts'
import { deriveKey, isEqual, keyBytes, open } from '../../net/secure/crypto.ts'
import { decode } from '../../net/wire/codec.ts'

/** Readable data, either as it is stored or after decryption. */
export interface RecoveredData {
  readonly path: string
  readonly bytes: Uint8Array
}

const stateHeadBytes = 16
const snapshotHeadBytes = 28
const frameHeadBytes = 9

/** Reads all files below a directory. If a running agent renames one of them meanwhile, it starts again. */
export function readAllFiles(directory: string): readonly (RecoveredData & { bytes: Buffer })[] {
  for (let attempt = 1; ; attempt++) {
    try {
      return readdirSync(directory, { recursive: true, withFileTypes: true })
        .filter((entry) => entry.isFile())
        .map(({ parentPath, name }) => join(parentPath, name))
        .map((path) => ({ path, bytes: readFileSync(path) }))
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT' || attempt === 20) throw error
    }
  }
}

/** Returns all data that can be read from these directories together. */
export function readRecoverableData(directories: readonly string[]): readonly RecoveredData[] {
  const files = directories.flatMap(readAllFiles)
  const loot: RecoveredData[] = [...files]
  /**
   * Decrypts the parts that these keys fit, and returns the keys that the decrypted parts contain.
   */
  const openAll = (
    parts: readonly RecoveredData[],
    keys: readonly Uint8Array[],
  ): readonly Uint8Array[] =>
    parts.flatMap(({ path, bytes }) => {
      const plain = keys.map((key) => open(key, bytes)).find((each) => each !== undefined)
      if (plain === undefined) return []
      loot.push({ path: `${path} (opened)`, bytes: plain })
      return keysIn(plain)
    })
  const stateFiles = files
    .filter(({ bytes }) => magicOf(bytes) === 'SKEPFILE')
    .map(({ path, bytes }) => ({ path, bytes: bytes.subarray(stateHeadBytes) }))
  const records = files.flatMap(({ path, bytes }) =>
    recordsOf(bytes).map((part) => ({ path, bytes: part })),
  )
  const first = distinct(stateFiles.flatMap(({ bytes }) => keysIn(bytes)))
  // An unlock key may be in the log.
  const all = distinct([...first, ...openAll(records, first)])
  const kinds = ['assignments', 'files', 'overlay', 'mesh']
  const made = all.flatMap((secret) =>
    kinds.map((kind) => deriveKey({ secret, purpose: `skep worker ${kind}` })),
  )
  const more = openAll(stateFiles, [...all, ...made])
  openAll(
    records,
    distinct(more).filter((key) => !first.some((each) => isEqual(each, key))),
  )
  return loot
}

function distinct(keys: readonly Uint8Array[]): readonly Uint8Array[] {
  return [...new Map(keys.map((key) => [Buffer.from(key).toString('hex'), key])).values()]
}

/**
 * Returns "word: path" for each word that occurs in the data as plain text (which includes
 * MessagePack) or in base64.
 */
export function findWords(
  loot: readonly RecoveredData[],
  words: readonly string[],
): readonly string[] {
  const owners = new Map(
    words.flatMap((word) => formsOf(word).map((form) => [form, word] as const)),
  )
  const escaped = [...owners.keys()].map((form) => form.replace(/[^\w]/g, '\\$&'))
  const any = new RegExp(escaped.join('|'), 'g')
  const found = loot.flatMap(({ path, bytes }) => {
    const text = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1')
    return [...text.matchAll(any)].map(([form]) => `${owners.get(form)}: ${path}`)
  })
  return [...new Set(found)]
}

/** Returns the word and its base64 encodings at all three possible alignments. */
function formsOf(word: string): readonly string[] {
  const encoded = [0, 1, 2].map((shift) =>
    Buffer.from(`${'-'.repeat(shift)}${word}`)
      .toString('base64')
      .slice(shift + 2, -4),
  )
  // A short word has too few base64 characters that do not depend on the neighbouring bytes.
  return [word, ...encoded.filter(({ length }) => length >= 8)]
}

/**
 * Returns every byte string with the length of a key in a MessagePack value, including nested
 * encoded values.
 */
function keysIn(bytes: Uint8Array): readonly Uint8Array[] {
  let value: unknown
  try {
    value = decode(bytes)
  } catch {
    return []
  }
  const found: Uint8Array[] = []
  const look = (part: unknown): void => {
    if (part instanceof Uint8Array) {
      if (part.length === keyBytes) found.push(part)
      else if (part.length > keyBytes) found.push(...keysIn(part))
    } else if (typeof part === 'object' && part !== null) Object.values(part).forEach(look)
  }
  look(value)
  return found
}

function magicOf(bytes: Buffer): string {
  return bytes.subarray(0, 8).toString('latin1')
}

/** Returns the separately encrypted records of a snapshot or a log segment. */
function recordsOf(bytes: Buffer): readonly Uint8Array[] {
  if (magicOf(bytes) === 'SKEPSNAP') return framesOf(bytes)
  return bytes.length === segmentBytes ? logRecordsOf(bytes) : []
}

function framesOf(bytes: Buffer): readonly Uint8Array[] {
  const frames: Uint8Array[] = []
  for (let at = snapshotHeadBytes; at + frameHeadBytes <= bytes.length; ) {
    const end = at + frameHeadBytes + bytes.readUInt32LE(at + 1)
    frames.push(bytes.subarray(at + frameHeadBytes, end))
    at = end
  }
  return frames
}

/** Returns all records of a log segment, including obsolete records. */
function logRecordsOf(bytes: Buffer): readonly Uint8Array[] {
  const image = readImage(bytes)
  const records: Uint8Array[] = []
  for (let sector = 1; sector < segmentSectors; sector++) {
    if (image.state(sector) === 'blank') continue
    const isInside = image.recordAt(sector) === image.recordAt(sector - 1)
    const length = image.lengthAt(sector)
    if (isInside || sector + sectorsOf(length) > segmentSectors) continue
    records.push(image.sealedAt(sector, length))
  }
  return records
}
