// Tests the sanitizing of untrusted text for terminals.

import t from 'tap'
import { sanitizeLines, sanitizeText } from '../../../core/base/text.ts'

t.test('control characters are replaced, so a terminal cannot interpret them', async (t) => {
  for (const [text, want] of [
    ['grün 日本 👍', 'grün 日本 👍'],
    ['\x1b[2J\x1b]0;x\x07', ' [2J ]0;x '],
    ['a\r\nb\tc', 'a  b c'],
    ['\u009b31mred\u0085', ' 31mred '],
    ['user\u202e\u2066txt.exe', 'user  txt.exe'],
    ['half \ud800', 'half \ufffd'],
  ] as const) {
    t.equal(sanitizeText(text, 100), want)
  }
  t.equal(sanitizeText('abcdef', 3), 'abc')
  t.equal(sanitizeText('ab👍', 3), 'ab\ufffd', 'truncation leaves no lone surrogate')
})

t.test('shownLines preserves line breaks', async (t) => {
  t.equal(sanitizeLines('a\x1b[1m\n\nb\n'), 'a [1m\n\nb\n')
})
