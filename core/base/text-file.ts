// Decodes text files that users supply. Editors, PowerShell and spreadsheets use different
// encodings. A wrong guess would silently corrupt passwords, so a file with an uncertain encoding
// is rejected.
//
//   UTF-8, with or without a byte order mark    accepted
//   UTF-16, both byte orders                    accepted, because `>` in Windows PowerShell writes it
//   Latin-1, Windows-1252, anything else        rejected, with the line and the invalid byte

import { CodedError } from './error.ts'
import { encodeText } from './text.ts'

/** Decodes a text file. Throws `invalid-argument`, with the first invalid line in `detail.line`. */
export function decodeTextFile(bytes: Uint8Array): string {
  const [encoding, text] = decode(bytes)
  const nul = text.indexOf('\0')
  if (nul >= 0) {
    throw invalid(text.slice(0, nul), `found a NUL byte: this is not a ${encoding} text file`)
  }
  // Classic Mac OS ends lines with a carriage return, so carriage returns are converted to line
  // feeds. A file that already has line feeds is left unchanged.
  return text.includes('\n') ? text : text.replaceAll('\r', '\n')
}

function decode(bytes: Uint8Array): readonly [string, string] {
  const [first = 1, second = 1, third = 1, fourth = 1] = bytes
  if (first + second === 0 || (third + fourth === 0 && (second === 0 || second === 0xfe))) {
    throw invalid('', 'UTF-32 is not supported: save the file as UTF-8')
  }
  // Without a byte order mark, UTF-16 is recognized by the zero bytes in the first two ASCII
  // characters.
  const isLittle = (first === 0xff && second === 0xfe) || (second === 0 && fourth === 0)
  if (isLittle) return ['UTF-16', decodeAs('utf-16le', bytes)]
  const isBig = (first === 0xfe && second === 0xff) || (first === 0 && third === 0)
  return isBig ? ['UTF-16', decodeAs('utf-16be', bytes)] : ['UTF-8', decodeAs('utf-8', bytes)]
}

type DecoderOptions = ConstructorParameters<typeof TextDecoder>[1]

/** The build checks that the executable has each encoding, so the names must be literals. */
const decoders = {
  'utf-8': (options: DecoderOptions) => new TextDecoder('utf-8', options),
  'utf-16le': (options: DecoderOptions) => new TextDecoder('utf-16le', options),
  'utf-16be': (options: DecoderOptions) => new TextDecoder('utf-16be', options),
}

function decodeAs(encoding: keyof typeof decoders, bytes: Uint8Array): string {
  try {
    return decoders[encoding]({ fatal: true }).decode(bytes)
  } catch {
    const text = decoders[encoding]({ ignoreBOM: true }).decode(bytes)
    if (encoding !== 'utf-8') {
      throw invalid(
        text.slice(0, text.indexOf('\ufffd')),
        'incomplete UTF-16 character: save the file as UTF-8',
      )
    }
    throw notUtf8(bytes, text)
  }
}

/**
 * Returns an error that names the first invalid byte. A U+FFFD character that is correctly encoded
 * in the file does not count as invalid.
 */
function notUtf8(bytes: Uint8Array, text: string): CodedError {
  let [from, offset] = [0, 0]
  for (;;) {
    const at = text.indexOf('\ufffd', from)
    offset += encodeText(text.slice(from, at)).length
    const byte = bytes[offset] ?? 0
    if (byte !== 0xef || bytes[offset + 1] !== 0xbf || bytes[offset + 2] !== 0xbd) {
      const hex = byte.toString(16).toUpperCase()
      const letter = new TextDecoder('windows-1252').decode(Uint8Array.of(byte))
      const why = `the byte 0x${hex} is not valid UTF-8 ("${letter}" in Windows-1252 and Latin-1)`
      return invalid(text.slice(0, at), `${why}: save the file as UTF-8`)
    }
    from = at + 1
    offset += 3
  }
}

function invalid(before: string, message: string): CodedError {
  const line = before.split(/\r\n?|\n/).length
  return new CodedError('invalid-argument', message, { detail: { line } })
}
