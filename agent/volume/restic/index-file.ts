// Parses an index file in pieces. Restic writes files with 20 MB of JSON, which would need several
// times as much memory if they were parsed as a whole.
//
// The text is cut between two blobs or two packs, and both sides get the brackets that make them
// valid index files. A file with another layout than that of restic and Skep is parsed as a whole.

import { createZstdDecompress } from 'node:zlib'
import { reasonOf } from '../../../core/base/error.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { decompressInto } from '../../../net/native/zstd.ts'
import { field, list, struct } from '../../../net/wire/check.ts'
import { type IndexedBlob, readBlob } from './pack-header.ts'
import { compressedMark, damaged, plainBytesMax, readId } from './repository.ts'

/** A pack as an index file lists it. The field names are restic's. */
export interface IndexedPack {
  readonly id: string
  readonly blobs: readonly IndexedBlob[]
}

export interface PackPart extends IndexedPack {
  /** False if the next part has more blobs of this pack. */
  readonly isLast: boolean
}

const itemsMax = 1 << 24
const pieceBytes = 64 * 1024
const smallFile = Buffer.allocUnsafe(pieceBytes)
const readPackList = list(
  struct<IndexedPack>('pack', { id: readId, blobs: list(readBlob, itemsMax) }),
  itemsMax,
)
const readPacks = field('index', 'packs', (value, key) => readPackList(value ?? [], key))

/** Parses a decrypted file. May throw `damaged-data` after it has yielded some parts. */
export async function* parseIndexFile(name: string, plain: Buffer): AsyncGenerator<PackPart, void> {
  let [text, totalBytes, isCuttable] = ['', 0, true]
  try {
    for await (const piece of piecesOf(plain)) {
      totalBytes += piece.length
      if (totalBytes > plainBytesMax) throw new Error(`it has more than ${plainBytesMax} bytes`)
      if (isCuttable && text.length >= pieceBytes) {
        const halves = cut(text)
        isCuttable = halves !== undefined
        text = halves?.rest ?? text
        yield* halves?.parts ?? []
      }
      text += piece
    }
    yield* parseParts(text, true)
  } catch (error) {
    throw damaged(`${name} is invalid (${reasonOf(error)})`)
  }
}

function cut(text: string): { readonly parts: PackPart[]; readonly rest: string } | undefined {
  const comma = text.lastIndexOf('},{') + 1
  const endsPack = text[comma - 2] === ']'
  try {
    const parts = parseParts(text.slice(0, comma) + (endsPack ? ']}' : ']}]}'), endsPack)
    const opening = endsPack ? '' : `{"id":"${parts.at(-1)?.id}","blobs":[`
    return { parts, rest: `{"packs":[${opening}${text.slice(comma + 1)}` }
  } catch {
    return undefined
  }
}

function parseParts(json: string, endsPack: boolean): PackPart[] {
  const packs = readPacks(JSON.parse(json))
  return packs.map(({ id, blobs }, at) => ({
    id,
    blobs,
    isLast: endsPack || at < packs.length - 1,
  }))
}

/** All fields that matter are ASCII. */
async function* piecesOf(plain: Buffer): AsyncGenerator<string, void> {
  const json = plain[0] === compressedMark ? decompressSmall(plain.subarray(1)) : plain
  if (json !== undefined) {
    for (let at = 0; at < json.length; at += pieceBytes) {
      yield json.toString('latin1', at, at + pieceBytes)
    }
    return
  }
  for await (const bytes of createZstdDecompress({ chunkSize: pieceBytes }).end(
    plain.subarray(1),
  )) {
    noteBuffer(bytes.length)
    yield bytes.toString('latin1')
  }
}

/** Most files fit into one piece, and a stream would take longer than all other work on them. */
function decompressSmall(bytes: Buffer): Buffer | undefined {
  try {
    return decompressInto(smallFile, bytes)
  } catch {
    return undefined
  }
}
