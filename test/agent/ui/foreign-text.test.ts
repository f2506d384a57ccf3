// Tests the display of untrusted text: terminal colours (ECMA-48 8.3.117 and xterm's ctlseqs) and
// escaped control characters.

import fc from 'fast-check'
import t from 'tap'
import { parseColours, visibleText } from '../../../agent/ui/foreign-text.ts'

const lines = [
  {
    name: 'a colour lasts until it is reset',
    given: 'a\x1b[31mb\x1b[mc',
    want: ['a:', 'b:ansi-red', 'c:'],
  },
  {
    name: 'bold and bright',
    given: '\x1b[1;92ma\x1b[22mb\x1b[39mc',
    want: ['a:ansi-green ansi-bold', 'b:ansi-green', 'c:'],
  },
  {
    name: "grep's erasing goes with its colour",
    given: '\x1b[01;31m\x1b[Ka\x1b[m\x1b[K',
    want: ['a:ansi-red ansi-bold'],
  },
  {
    name: 'of 256 colours the named ones count',
    given: '\x1b[38;5;9ma\x1b[38;5;31mb',
    want: ['a:ansi-red', 'b:'],
  },
  {
    name: 'red, green and blue are no codes',
    given: '\x1b[48;2;31;1;32;34ma',
    want: ['a:ansi-blue'],
  },
  { name: 'nor are they behind colons', given: '\x1b[38:2::1:2:3;1ma', want: ['a:ansi-bold'] },
  { name: 'nothing can be hidden', given: '\x1b[8;37;47ma', want: ['a:'] },
  { name: 'other sequences stay', given: '\x1b[2Ja\x1b[31', want: ['\x1b[2Ja\x1b[31:'] },
]

for (const { name, given, want } of lines) {
  t.test(name, async (t) => {
    t.same(
      parseColours(given).map(({ text, style }) => `${text}:${style}`),
      want,
    )
  })
}

t.test('control and direction characters are shown as codes, all else as it is', async (t) => {
  t.equal(
    visibleText('\0\r\x1b\x7f\x9b\u061c\u202e\u2066\u2028'),
    String.raw`\x00\x0d\x1b\x7f\x9b\u061c\u202e\u2066\u2028`,
  )
  t.equal(visibleText('<b>ä\tשלום\n👩‍🔧'), '<b>ä\tשלום\n👩‍🔧')
})

t.test('a line without escapes loses nothing', async (t) => {
  const plain = fc.string({ unit: 'binary' }).filter((text) => !text.includes('\x1b'))
  const textOf = (line: string): string =>
    parseColours(line)
      .map(({ text }) => text)
      .join('')
  t.doesNotThrow(() => fc.assert(fc.property(plain, (line) => textOf(line) === line)))
})
