// Converts between bytes and the strings used in templates. Go strings can hold arbitrary bytes,
// and so can a secret. As with Python's surrogateescape, a byte that is not valid UTF-8 is
// represented by a lone surrogate from U+DC80 to U+DCFF. Template functions therefore see
// characters, and every byte survives the round trip.

import { concatBytes } from '../base/bytes.ts'
import { decodeText, encodeText } from '../base/text.ts'

/** Decodes bytes as UTF-8, and maps each invalid byte to a lone surrogate. */
export function decodeGoText(data: Uint8Array): string {
  return decodeText(data) ?? byteText(data).replace(sequences, decodeSequence)
}

/**
 * Encodes a string as UTF-8. Lone surrogates, which stand for invalid UTF-8 bytes, are converted
 * back to those bytes.
 */
export function encodeGoText(text: string): Uint8Array {
  if (text.isWellFormed()) return encodeText(text)
  const parts = text
    .split(/([\udc80-\udcff]+)/u)
    .map((part, index) =>
      index % 2 === 0
        ? encodeText(part)
        : Uint8Array.from(part, (each) => each.charCodeAt(0) - 0xdc00),
    )
  return concatBytes(parts)
}

/**
 * Matches one multi-byte UTF-8 sequence (RFC 3629), or a single byte that is not part of a valid
 * sequence.
 */
const sequences = new RegExp(
  [
    '[\\xc2-\\xdf][\\x80-\\xbf]',
    '\\xe0[\\xa0-\\xbf][\\x80-\\xbf]|\\xed[\\x80-\\x9f][\\x80-\\xbf]',
    '[\\xe1-\\xec\\xee\\xef][\\x80-\\xbf]{2}',
    '\\xf0[\\x90-\\xbf][\\x80-\\xbf]{2}|\\xf4[\\x80-\\x8f][\\x80-\\xbf]{2}',
    '[\\xf1-\\xf3][\\x80-\\xbf]{3}',
    '[\\x80-\\xff]',
  ].join('|'),
  'g',
)

function decodeSequence(bytes: string): string {
  const data = Uint8Array.from(bytes, (byte) => byte.charCodeAt(0))
  return decodeText(data) ?? String.fromCharCode(0xdc00 + bytes.charCodeAt(0))
}

/** Returns a string with one character for each byte. */
function byteText(data: Uint8Array): string {
  const parts: string[] = []
  for (let at = 0; at < data.length; at += partBytes) {
    parts.push(String.fromCharCode(...data.subarray(at, at + partBytes)))
  }
  return parts.join('')
}

/**
 * The number of bytes to convert to characters in one function call. Each byte is passed as a
 * separate argument, and JavaScript allows only some tens of thousands of arguments.
 */
const partBytes = 8_192
