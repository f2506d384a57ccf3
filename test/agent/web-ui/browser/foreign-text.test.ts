// Tests the display of untrusted text: terminal colours (ECMA-48 8.3.117 and xterm's ctlseqs) and
// escaped control characters.

import t from 'tap'
import { parseColours, visibleText } from '../../../../agent/web-ui/browser/foreign-text.ts'
import { fc } from '../../../support/fast-check.ts'

const lines = [
  {
    name: 'a colour lasts until it is reset',
    given: 'a\x1b[31mb\x1b[mc',
    want: ['a:', 'b:ansi-red', 'c:'],
  },
  {
    name: 'bold and bright colours are recognized',
    given: '\x1b[1;92ma\x1b[22mb\x1b[39mc',
    want: ['a:ansi-green ansi-bold', 'b:ansi-green', 'c:'],
  },
  {
    name: 'the erase sequence that grep prints after a colour is removed',
    given: '\x1b[01;31m\x1b[Ka\x1b[m\x1b[K',
    want: ['a:ansi-red ansi-bold'],
  },
  {
    name: 'only the named colours of the 256-colour palette are used',
    given: '\x1b[38;5;9ma\x1b[38;5;31mb',
    want: ['a:ansi-red', 'b:'],
  },
  {
    name: 'the components of an RGB colour are not read as separate codes',
    given: '\x1b[48;2;31;1;32;34ma',
    want: ['a:ansi-blue'],
  },
  {
    name: 'colon-separated RGB components are not read as separate codes',
    given: '\x1b[38:2::1:2:3;1ma',
    want: ['a:ansi-bold'],
  },
  { name: 'text cannot be concealed', given: '\x1b[8;37;47ma', want: ['a:'] },
  {
    name: 'other escape sequences stay in the text',
    given: '\x1b[2Ja\x1b[31',
    want: ['\x1b[2Ja\x1b[31:'],
  },
]

for (const { name, given, want } of lines) {
  t.test(name, async (t) => {
    t.same(
      parseColours(given).map(({ text, style }) => `${text}:${style}`),
      want,
    )
  })
}

t.test('only control and bidirectional characters are shown as escape codes', async (t) => {
  t.equal(
    visibleText('\0\r\x1b\x7f\x9b\u061c\u202e\u2066\u2028'),
    String.raw`\x00\x0d\x1b\x7f\x9b\u061c\u202e\u2066\u2028`,
  )
  t.equal(visibleText('<b>ä\tשלום\n👩‍🔧'), '<b>ä\tשלום\n👩‍🔧')
})

t.test('a line without escape sequences is unchanged', async (t) => {
  const plain = fc.string({ unit: 'binary' }).filter((text) => !text.includes('\x1b'))
  const textOf = (line: string): string =>
    parseColours(line)
      .map(({ text }) => text)
      .join('')
  t.doesNotThrow(() => fc.assert(fc.property(plain, (line) => textOf(line) === line)))
})
