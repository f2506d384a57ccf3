// Implements Go's fmt.Sprintf for templates. It supports %v %+v %T %s %q %t %d %b %o %O %x %X %c %U
// %e %f and %g, with flags, width and precision. As in Go, a value that does not fit its verb
// prints as %!d(string=x).

import { formatGo, formatNumber, isNil, isStruct, typeName } from './go-print.ts'
import { encodeGoText } from './go-text.ts'

interface Verb {
  readonly letter: string
  readonly flags: string
  readonly digits: number | undefined
}

/** Formats the values according to a Go format string. */
export function sprintf(format: string, values: readonly unknown[]): string {
  let at = 0
  const text = format.replace(
    /%([-+ 0#]*)(\d+)?(?:\.(\d+))?([a-zA-Z%])/g,
    (_, flags: string, width: string | undefined, digits: string | undefined, letter: string) => {
      if (letter === '%') return '%'
      if (at >= values.length) return `%!${letter}(MISSING)`
      const verb = { letter, flags, digits: digits === undefined ? undefined : Number(digits) }
      return padded(formatVerb(verb, values[at++]), { flags, width: Number(width ?? 0) })
    },
  )
  if (at >= values.length) return text
  const extra = values.slice(at).map((value) => `${typeName(value)}=${formatGo(value)}`)
  return `${text}%!(EXTRA ${extra.join(', ')})`
}

/**
 * Pads a text to the given width. As in Go, the width is measured in code points instead of bytes.
 */
function padded(text: string, options: { readonly flags: string; readonly width: number }): string {
  const missing = Math.min(options.width, widthMax) - Array.from(text).length
  if (missing <= 0) return text
  if (options.flags.includes('-')) return text + ' '.repeat(missing)
  if (!options.flags.includes('0')) return ' '.repeat(missing) + text
  const sign = /^[-+]/.exec(text)?.[0] ?? ''
  return sign + '0'.repeat(missing) + text.slice(sign.length)
}

/** The largest width that Go accepts. */
const widthMax = 1_000_000

function formatVerb(verb: Verb, value: unknown): string {
  const { letter } = verb
  if (letter === 'v') return formatGo(value)
  if (letter === 'T') return typeName(value)
  if (isNil(value)) return `%!${letter}(<nil>)`
  if (Array.isArray(value)) return `[${value.map((one) => formatVerb(verb, one)).join(' ')}]`
  const shown =
    typeof value === 'number'
      ? numberVerbs[letter]?.(value, verb)
      : typeof value === 'boolean'
        ? { t: String(value) }[letter]
        : textVerbs[letter]?.(asText(value), verb)
  return shown ?? `%!${letter}(${typeName(value)}=${formatGo(value)})`
}

function asText(value: unknown): string {
  return isStruct(value) && value.asText !== undefined ? value.asText : formatGo(value)
}

const textVerbs: Readonly<Record<string, (text: string, verb: Verb) => string>> = {
  s: (text, { digits }) =>
    digits === undefined ? text : Array.from(text).slice(0, digits).join(''),
  q: (text) => quoteGo(text),
  x: (text) => hexadecimal(text),
  X: (text) => hexadecimal(text).toUpperCase(),
}

function hexadecimal(text: string): string {
  return Array.from(encodeGoText(text), (byte) => byte.toString(16).padStart(2, '0')).join('')
}

type FormatNumber = (value: number, verb: Verb) => string | undefined

const numberVerbs: Readonly<Record<string, FormatNumber>> = {
  d: whole((value) => String(value)),
  b: whole((value) => value.toString(2)),
  o: whole((value, { flags }) => (flags.includes('#') ? '0' : '') + value.toString(8)),
  O: whole((value) => `0o${value.toString(8)}`),
  x: whole((value, { flags }) => (flags.includes('#') ? '0x' : '') + value.toString(16)),
  X: whole(
    (value, { flags }) => (flags.includes('#') ? '0X' : '') + value.toString(16).toUpperCase(),
  ),
  c: whole((value) => letterOf(value)),
  q: whole((value) => `'${letterOf(value)}'`),
  U: whole((value) => `U+${value.toString(16).toUpperCase().padStart(4, '0')}`),
  f: signed((value, { digits = 6 }) => value.toFixed(Math.min(digits, 100))),
  e: signed((value, { digits = 6 }) => exponential(value, digits)),
  E: signed((value, { digits = 6 }) => exponential(value, digits).toUpperCase()),
  g: signed((value) => formatNumber(value)),
  G: signed((value) => formatNumber(value).toUpperCase()),
}

/** Returns the character for a code point. As in Go, an invalid code point gives U+FFFD. */
function letterOf(code: number): string {
  return code < 0 || code > 0x10_ffff ? '\ufffd' : String.fromCodePoint(code).toWellFormed()
}

/** Wraps a formatter so that it applies only to integers. */
function whole(format: (value: number, verb: Verb) => string): FormatNumber {
  const withSign = signed(format)
  return (value, verb) => (Number.isInteger(value) ? withSign(value, verb) : undefined)
}

function signed(format: (value: number, verb: Verb) => string): FormatNumber {
  return (value, verb) => {
    const isNumeral = !['c', 'q', 'U'].includes(verb.letter)
    const isPlus = isNumeral && verb.flags.includes('+') && value >= 0
    return (isPlus ? '+' : '') + format(value, verb)
  }
}

function exponential(value: number, digits: number): string {
  return value.toExponential(Math.min(digits, 100)).replace(/e([-+])(\d)$/, 'e$10$2')
}

const shortEscapes: Readonly<Record<string, string>> = {
  '"': '\\"',
  '\\': '\\\\',
  '\x07': '\\a',
  '\b': '\\b',
  '\f': '\\f',
  '\n': '\\n',
  '\r': '\\r',
  '\t': '\\t',
  '\v': '\\v',
}

/**
 * Quotes a text like Go's strconv.Quote, which keeps printable characters and escapes all others.
 */
function quoteGo(text: string): string {
  const inner = text.replace(/["\\]|\p{C}|[^\P{Z} ]/gu, (letter) => {
    const code = letter.codePointAt(0) ?? 0
    if (shortEscapes[letter] !== undefined) return shortEscapes[letter]
    if (code >= 0xdc80 && code <= 0xdcff) return `\\x${(code - 0xdc00).toString(16)}`
    if (code < 0x80) return `\\x${code.toString(16).padStart(2, '0')}`
    if (code < 0x1_0000) return `\\u${code.toString(16).padStart(4, '0')}`
    return `\\U${code.toString(16).padStart(8, '0')}`
  })
  return `"${inner}"`
}
