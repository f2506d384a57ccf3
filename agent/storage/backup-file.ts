// The backup file format: a sequence of values encrypted with one key. The cipher needs a whole
// message in memory at once, so the data is split into pieces that are encrypted separately.
//
//   SKEPSAVE | piece | piece | ...
//   piece:     length, 4 | nacl.secretbox of: number, 4 | last-piece flag, 1 | bytes
//   all bytes: the values, each in a MessagePack frame
//
// Each piece contains its own number, so missing or repeated pieces and a truncated file are
// detected.

import { CodedError } from '../../core/base/error.ts'
import { open, seal } from '../../net/secure/crypto.ts'
import { decode, encodeView } from '../../net/wire/codec.ts'
import { createFrameParser, FrameWriter } from '../../net/wire/length-frames.ts'

const magic = Buffer.from('SKEPSAVE', 'latin1')
const pieceBytes = 1024 * 1024
const pieceHeadBytes = 5
/** The size limit for one store object. The limits on secrets and configs are much lower. */
const valueBytesMax = 16 * 1024 * 1024

/** Encodes and encrypts the values as a backup file. */
export function encodeBackup(key: Uint8Array, values: Iterable<unknown>): Uint8Array {
  const frames = new FrameWriter()
  for (const value of values) frames.add(encodeView(value))
  const plain = frames.take()
  const parts: Uint8Array[] = [magic]
  for (let at = 0, number = 0; at === 0 || at < plain.length; at += pieceBytes, number++) {
    const bytes = plain.subarray(at, at + pieceBytes)
    const piece = Buffer.alloc(pieceHeadBytes + bytes.length)
    piece.writeUInt32LE(number)
    piece[4] = at + pieceBytes >= plain.length ? 1 : 0
    piece.set(bytes, pieceHeadBytes)
    const sealed = seal(key, piece)
    const length = Buffer.alloc(4)
    length.writeUInt32LE(sealed.length)
    parts.push(length, sealed)
  }
  return Buffer.concat(parts)
}

/**
 * Decrypts and decodes a backup file. Throws `bad-request` if the key is wrong, and `damaged-data`
 * if the file is invalid.
 */
export function decodeBackup(key: Uint8Array, bytes: Uint8Array): readonly unknown[] {
  const file = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  if (!file.subarray(0, magic.length).equals(magic)) throw damaged('the file is not a backup')
  const parser = createFrameParser(valueBytesMax)
  const values: unknown[] = []
  let at = magic.length
  for (let number = 0, isLast = false; !isLast; number++) {
    if (at + 4 > file.length) throw damaged('the backup is truncated')
    const end = at + 4 + file.readUInt32LE(at)
    if (end > file.length) throw damaged('the backup is truncated')
    const piece = open(key, file.subarray(at + 4, end))
    if (piece === undefined && number === 0) {
      throw new CodedError(
        'bad-request',
        'cannot decrypt the backup: it was created with a different key',
      )
    }
    if (piece === undefined || Buffer.from(piece).readUInt32LE() !== number) {
      throw damaged(`piece ${number} of the backup is damaged`)
    }
    isLast = piece[4] === 1
    for (const frame of parser.push(piece.subarray(pieceHeadBytes))) values.push(decode(frame))
    at = end
  }
  return values
}

function damaged(why: string): CodedError {
  return new CodedError('damaged-data', `${why}; use a different backup file`)
}
