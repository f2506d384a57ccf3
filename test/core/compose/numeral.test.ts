// Tests that unquoted scalars are parsed as in Docker, except that fractions keep their digits.

import t from 'tap'
import { Numeral, readPlain } from '../../../core/compose/numeral.ts'

const numbers = [
  ['123456789012345678', '123456789012345678'],
  ['18446744073709551615', '18446744073709551615'],
  ['-9223372036854775808', '-9223372036854775808'],
  ['123456789012345678901234567890', '123456789012345678901234567890'],
  ...([
    ['022', '18'],
    ['0o17', '15'],
    ['0x1F', '31'],
    ['-0b101', '-5'],
    ['1_000', '1000'],
  ] as const),
  ...([
    ['0888', '888'],
    ['+5', '5'],
    ['-0', '0'],
    ['00', '0'],
    ['1e3', '1000'],
  ] as const),
  ...([
    ['1.10', '1.10'],
    ['1000000.0', '1000000.0'],
    ['.5', '0.5'],
    ['-1.', '-1'],
  ] as const),
  ...([
    ['3.141592653589793238', '3.141592653589793238'],
    ['0.1e-7', '0.1e-7'],
  ] as const),
] as const
for (const [written, text] of numbers) {
  t.test(`${written} is the number ${text}`, async (t) => {
    t.strictSame(readPlain(written), new Numeral(text, written))
  })
}

const texts = [
  ...[
    '7e89012',
    '2024-01-02',
    '2024-01-02T10:11:12Z',
    '22:22',
    '1.2.3',
    '0x',
    '0b12',
    '-',
    '.',
    '+',
  ],
  ...['1e', '_1', 'yes', 'n', 'on', 'nUll', '1 2', '0x1G', 'e5', '--5', '.e5', '127.0.0.1:80'],
]
for (const text of texts) {
  t.test(`${text} is text`, async (t) => t.equal(readPlain(text), text))
}

t.test('booleans and null are accepted in lower, title and upper case', async (t) => {
  t.strictSame(['true', 'True', 'FALSE', '', '~', 'null', 'NULL'].map(readPlain), [
    ...[true, true, false],
    ...[null, null, null, null],
  ])
})
