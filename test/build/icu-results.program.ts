// Prints one line for each result that depends on ICU. With the argument "all", it covers every time
// zone and every code point. Otherwise it takes samples, which suffice to load each item of the data.

import { hash } from 'node:crypto'
import { domainToASCII, domainToUnicode } from 'node:url'
import { inspect } from 'node:util'
import { localOffsetMs, zoneOffset } from '../../agent/base/time-zones.ts'
import { parseHostName } from '../../core/object/domains/host-labels.ts'

const isAll = process.argv[2] === 'all'
const lines: string[] = []

function show(name: string, result: unknown): void {
  const text = typeof result === 'string' ? result : JSON.stringify(result)
  lines.push(`${name}: ${text.length > 100 ? hash('sha1', text) : JSON.stringify(text)}`)
}

function orError(compute: () => unknown): unknown {
  try {
    return compute()
  } catch (error) {
    return String(error)
  }
}

const years = [1900, 1945, 1970, 1996, 2011, 2026, 2027, 2038, 2100]
const times = years.flatMap((year) => [0, 3, 6, 10].map((month) => Date.UTC(year, month, 2)))
const aliases = [
  'UTC',
  'asia/kolkata',
  'Europe/Kyiv',
  'US/Pacific',
  'Etc/GMT+12',
  'EST5EDT',
  'No/Zone',
]
for (const zone of [...aliases, ...(isAll ? Intl.supportedValuesOf('timeZone') : [])])
  show(
    zone,
    times.map((atMs) => zoneOffset(zone, atMs)),
  )
show('local offsets', times.map(localOffsetMs))
// The name of the zone, which follows in parentheses, is in the machine's language.
show(
  'local times',
  times.map((atMs) => new Date(atMs).toTimeString().split(' (')[0]),
)
show('English', [new Date(0).toLocaleString('en-US'), (1234567.5).toLocaleString('en')])
show(
  'versions',
  ['icu', 'tz', 'cldr', 'unicode'].map((name) => process.versions[name]),
)

const characters: string[] = []
for (let code = 0; code < 0x110000; code += isAll || code < 0x180 ? 1 : 211)
  if (code < 0xd800 || code > 0xdfff) characters.push(String.fromCodePoint(code))
const text = characters.join('')
const assigned = text.match(/[^\p{Cn}\p{Co}\p{Unified_Ideograph}]/gu) ?? []

const bytes = Uint8Array.from({ length: 256 }, (_, at) => at)
const inputs = [bytes, Buffer.from(text), Buffer.from(text, 'utf16le')]
for (const encoding of ['utf-8', 'utf-16le', 'utf-16be', 'windows-1252', 'latin1']) {
  for (const [at, input] of inputs.entries()) {
    show(`${encoding} ${at}`, new TextDecoder(encoding).decode(input, { stream: true }))
    show(
      `strict ${encoding} ${at}`,
      orError(() => new TextDecoder(encoding, { fatal: true }).decode(input)),
    )
  }
}
for (const form of ['NFC', 'NFD', 'NFKC', 'NFKD']) show(form, text.normalize(form))
show('cases', text.toLowerCase() + text.toUpperCase() + 'KEEP-ALIVE'.toLocaleLowerCase())
const categories = ['L', 'M', 'N', 'Nd', 'C', 'Cc', 'Cs', 'Z', 'ASCII', 'Script=Han', 'ID_Start']
const properties = ['Bidi_Control', 'Default_Ignorable_Code_Point', 'Emoji', 'CWKCF']
for (const name of [...categories, ...properties])
  show(name, text.replace(new RegExp(`\\P{${name}}{1,999}`, 'gu'), ''))
const words = ['web10', 'web9', 'Web_2', 'web-2', 'ä', 'z', 'aa', 'ch', '漢', ...assigned]
show(
  'collation',
  words.toSorted((a, b) => a.localeCompare(b, 'en')),
)
show('numeric collation', words.toSorted(new Intl.Collator('en', { numeric: true }).compare))
const graphemes = [...new Intl.Segmenter('en').segment('e\u0301👩‍👩‍👧🇩🇪한क्षि漢字ภาษา\r\n')]
show(
  'graphemes',
  graphemes.map(({ segment }) => segment),
)
show('widths', inspect(Array(9).fill(['漢字', '👩', 'é']).flat()))
const domains = [
  'faß.de',
  '例え。テスト',
  'مثال.example',
  ...assigned.map((each) => `a${each}.example`),
]
show(
  'domains',
  domains.map((name) => [domainToASCII(name), domainToUnicode(name)]),
)
show(
  'host names',
  domains.map((name) => orError(() => parseHostName(name))),
)
console.log(lines.join('\n'))
