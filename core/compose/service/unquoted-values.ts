// Converts unquoted fractions and dates in `environment`, `labels` and similar mappings to the text
// that Docker Compose passes to the container. Compose parses such a value and prints it again with
// Go's %v, so the text can differ from what the file says:
//
//   1.10  1.1      1000000.0  1e+06      2024-02-01  2024-02-01 00:00:00 +0000 UTC
//
// Under Swarm's rules, the value is kept as it is. Both rules warn, because the author most likely
// meant the written text. The warnings omit the value, which may be a password.

import { Numeral } from '../numeral.ts'
import { type DocumentPath, type Findings, formatPlace } from '../place.ts'
import { isMapping } from '../reader.ts'
import type { StackRules } from '../rules.ts'

/** Matches the paths of the mappings whose values Compose converts to text. */
const textMappings =
  /^(?:services\/[^/]+\/(?:environment|labels|sysctls|deploy\/labels|logging\/options)|(?:networks|volumes|secrets|configs)\/[^/]+\/labels)$/

/** The length of the longest path that `textMappings` matches. */
const depthMax = 4

/** Returns the document with the values converted, and adds a warning for each such value. */
export function convertUnquotedValues(
  document: unknown,
  how: { readonly rules: StackRules; readonly isUnquoted: (place: DocumentPath) => boolean },
  findings: Findings,
): unknown {
  const convert = (value: unknown, place: DocumentPath): unknown => {
    const date = typeof value === 'string' ? goDate(value) : undefined
    const isDate = date !== undefined && how.isUnquoted(place)
    const text = isDate ? date : value instanceof Numeral ? goNumber(value) : undefined
    if (text === undefined) return value
    const isCompose = how.rules === 'compose'
    if (text === String(value) && !(isCompose && isReworded(value))) return value
    const kind = isDate ? 'date' : 'number'
    const message = isCompose
      ? `the unquoted ${kind} is rewritten in Docker Compose's notation; put it in quotes to keep it as written`
      : `Docker Compose would rewrite the unquoted ${kind}; put it in quotes to get the same value under both rules`
    findings.warnings.push({ place, message: `${formatPlace(place)}: ${message}` })
    return isCompose ? text : value
  }
  const visit = (value: unknown, place: DocumentPath): unknown => {
    if (!isMapping(value) || place.length > depthMax) return value
    const each = textMappings.test(place.join('/')) ? convert : visit
    return Object.fromEntries(
      Object.entries(value).map(([key, item]) => [key, each(item, [...place, key])]),
    )
  }
  return visit(document, [])
}

/** Reports whether a fraction such as 1e3 or .5 has lost its written form. */
function isReworded(value: unknown): boolean {
  return value instanceof Numeral && /[.e]/i.test(value.written) && value.text !== value.written
}

/** Formats a number as Go formats a float64. Returns undefined for an integer of up to 64 bits. */
function goNumber({ text, written }: Numeral): string | undefined {
  const digits = written.replaceAll('_', '')
  const number = Number(text)
  if (number === 0 && /^-0$|^-.*[.e]/i.test(written)) return '-0'
  const isWhole = /^[-+]?(?:0[xbo]\w+|0[0-7]*|[1-9]\d*)$/i.test(digits)
  if (isWhole && BigInt(text) >= -(2n ** 63n) && BigInt(text) < 2n ** 64n) return undefined
  const [mantissa = '', power = ''] = number.toExponential().split('e')
  if (Number(power) >= -4 && Number(power) < 6) return String(number)
  return `${mantissa}e${power.slice(0, 1)}${power.slice(1).padStart(2, '0')}`
}

const timestamp =
  /^(\d{4})-(\d\d?)-(\d\d?)(?:([Tt]| +)(\d\d?):(\d\d?):(\d\d?)(?:[.,](\d+))?(Z|[-+]\d\d:\d\d)?)?$/

/** Formats a YAML timestamp as Go formats a time. Returns undefined for any other text. */
function goDate(text: string): string | undefined {
  const found = timestamp.exec(text)
  if (found === null) return undefined
  const [, year = '', month = '', day = '', separator = ' '] = found
  const [hour = '0', minute = '0', second = '0', fraction = '', zone] = found.slice(5)
  // A time after "T" needs a zone, and a time after a space cannot have one.
  if (separator.startsWith(' ') !== (zone === undefined)) return undefined
  const isLeap = Number(year) % (Number(year) % 100 === 0 ? 400 : 4) === 0
  const days =
    [31, isLeap ? 29 : 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31][Number(month) - 1] ?? 0
  if (Number(day) < 1 || Number(day) > days) return undefined
  if (Number(hour) > 23 || Number(minute) > 59 || Number(second) > 59) return undefined
  const two = (...parts: readonly string[]) => parts.map((part) => part.padStart(2, '0'))
  const part = `.${fraction.slice(0, 9)}`.replace(/\.?0*$/, '')
  const offset = (zone ?? 'Z').replace(':', '')
  const zoneText = /^(?:Z|.0000)$/.test(offset) ? '+0000 UTC' : `${offset} ${offset}`
  return `${year}-${two(month, day).join('-')} ${two(hour, minute, second).join(':')}${part} ${zoneText}`
}
