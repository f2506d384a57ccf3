// Tests the parser for Compose's dotenv format. Most cases and their expected results come from
// compose-go (dotenv/godotenv_test.go).

import t from 'tap'
import { parseDotenv } from '../../../core/compose/dotenv.ts'

const env = { OUTSIDE: 'env', A: 'env' }

const rows: readonly (readonly [text: string, want: Readonly<Record<string, string>>])[] = [
  ['', {}],
  ['\ufeffFOO=bar\r\nB=c\r\n', { FOO: 'bar', B: 'c' }],
  [' FOO =bar \n\n  # comment\nexport\tB= 2', { FOO: 'bar', B: '2' }],
  ['OPTION: Foo=bar\nexportC=1:B', { OPTION: 'Foo=bar', exportC: '1:B' }],
  ['FOO=bar #this is foo\nB=123#none', { FOO: 'bar', B: '123#none' }],
  ['FOO="bar#baz"#\nB=\'ba#r\' # comment', { FOO: 'bar#baz', B: 'ba#r' }],
  ['FOO="escaped\\"bar"\nB="\'d\'"\nC=\'Let\\\'s\'', { FOO: 'escaped"bar', B: "'d'", C: "Let's" }],
  ['FOO="one\ntwo"\nB=3', { FOO: 'one\ntwo', B: '3' }],
  ['FOO="a\\tb"\nB=a\\tb\nC=\'a\\tb\'', { FOO: 'a\tb', B: 'a\\tb', C: 'a\\tb' }],
  ['FOO="bar\\\\\\n\\ b"\nB="bar\\\\r"', { FOO: 'bar\\\n\\ b', B: 'bar\\r' }],
  ['KEY="Z\\\\Z\\0123Z"\nB="\\x07"', { KEY: 'Z\\ZSZ', B: '\\x07' }],
  [
    'FOO=test\nBAR="foo\\${FOO} ${FOO}"\nB=\'$FOO\'',
    { FOO: 'test', BAR: 'foo${FOO} test', B: '$FOO' },
  ],
  ['B=$OUTSIDE-slim\nC=${NO:-x}\nD=a$1$$', { B: 'env-slim', C: 'x', D: 'a$1$' }],
  ['B=${NO:-${A}}\nC=${A:-${NO:?x}}!\nD=${NO-$A/$$}', { B: 'env', C: 'env!', D: 'env/$' }],
  ['E=\nB=${A:+-$A}\nC=${E:+x}${NO+y}${E+z}', { E: '', B: '-env', C: 'z' }],
  ['B=${A:-{"a":1}}\nC=${NO:-{"a":1}}\nD=${A:+{x}y}', { B: 'env', C: '{"a":1}', D: '{x}y' }],
  ['B=${A:-$${x}}\nC=${A:-a{b}\nD=${NO:-a}b}', { B: 'env', C: 'env', D: 'ab}' }],
  ['A=file\nB=$A', { A: 'file', B: 'env' }],
  ['OUTSIDE\nNOWHERE\nA=', { OUTSIDE: 'env', A: '' }],
  ['__proto__=1', JSON.parse('{"__proto__":"1"}')],
]
for (const [text, want] of rows) {
  t.test(`${JSON.stringify(text)} is parsed correctly`, async (t) => {
    t.same(Object.entries(parseDotenv(text, env)), Object.entries(want))
  })
}

const noName = (line: number): string =>
  `line ${line}: expected NAME=value; a value that spans several lines must be quoted`

const wrong: readonly (readonly [text: string, message: string])[] = [
  ['A=1\nlol$wut', noName(2)],
  ['\n# x\nA B=1', noName(3)],
  ['A="value\\"', 'line 1: the value of A has no closing quote'],
  ["B=1\nA='value\n", 'line 2: the value of A has no closing quote'],
  [
    'A=pass${word',
    'line 1: the value of A contains "${" without a variable name: write $$ for a literal $',
  ],
  ['A=${NO:?say it}', 'line 1: required variable NO is missing a value: say it'],
]
for (const [text, message] of wrong) {
  t.test(`${JSON.stringify(text)} is rejected`, async (t) => {
    t.throws(() => parseDotenv(text, env), { message, code: 'invalid-argument' })
  })
}
