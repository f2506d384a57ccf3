// Tests substitution, env files and unquoted values against the results of `docker compose config`
// (compose-go 2.15). Most inputs are random, which is why they look odd.

import t from 'tap'
import { parseYaml } from '../../../agent/cli/stacks/resolve/yaml.ts'
import { parseDotenv } from '../../../core/compose/dotenv.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { substitute, valueIn } from '../../../core/compose/substitute.ts'

const env = { S: 'set', E: '', D: 'a$S}' }

/** A result of null means that Compose rejects the text. */
const texts: readonly (readonly [text: string, result: string | null])[] = [
  ['${U:-${S}}', 'set'],
  ['${S:-${U}}', 'set'],
  ['${S:+x}', 'x'],
  ['${E:+x}${E+y}', 'y'],
  ['$(date) ^/api$ $2b$12', '$(date) ^/api$ $2b$12'],
  ['$S-db', 'set-db'],
  ['${U:-${E:-${U-$S}}}!', 'set!'],
  ['${S:-{{x}}}', 'set}'],
  ['${S:-${U:?x}}', 'set'],
  ['${U:-$$x}', '$x'],
  ['${U:-a\nb}', null],
  ['${U:-{}} ${S}', null],
  ['${E+${E:+}$U}', ''],
  ['$U${D}$S+$S', 'a$S}set+set'],
  ['${S?${U}${E:?}', 'set'],
  [':${S++${U}$${S}', ':+${S'],
  [' ${E-}}$U', ' }'],
  ['{${E-${S:-{}', '{'],
  ['$$\\${U-${U}${S}?}{}', '$\\set?{}'],
  ['}${U}+$$${E:+{}}', '}+$'],
  ['${D}$$+$$', 'a$S}$+$'],
  ['}${E:-}$$+', '}$+'],
  ['\\-${S}{}}${S}} ', '\\-set{}}set} '],
  ['${S}+ $', 'set+ $'],
  ['} }${S?}${U}', '} }set'],
  ['}${S}}{:$', '}set}{:$'],
  ['${E}{}1${S}:}', '{}1set:}'],
  ['${S:+${S:+', null],
  ['${Ué${E:+', null],
  [':${E:-$U${E:- -', null],
  ['${S:-\nx${U:-é', null],
  ['$S${E$Sx-${S?', null],
  ['}+${$U$S\\', null],
  ['1\\${D\nx${E:-${E:-', null],
  ['{}}\\${U:-${U', null],
  ['${U${S${S}$$${S}', null],
  ['$S${U${E:?${U}', null],
  ['${U:-${S${D${E:? ${E\n', null],
  ['\n${S+$U -', null],
]

t.test('variables are substituted as in Compose', async (t) => {
  for (const [text, result] of texts) {
    const run = (): string => substitute(text, { lookup: (name) => valueIn(env, name) })
    if (result === null) t.throws(run, { code: 'invalid-argument' }, JSON.stringify(text))
    else t.equal(run(), result, JSON.stringify(text))
  }
})

const files: readonly (readonly [text: string, result: Readonly<Record<string, string>>])[] = [
  ['C= # c\nD="x" E=y\n', { C: '# c', D: 'x', E: 'y' }],
  ['A= \n', { A: '' }],
  ["A='\u00a0${U:-x}'\n", { A: '\u00a0${U:-x}' }],
  ['\ufeffA=\n\t\nexport C = \n', { A: '', C: '' }],
  ['A="y\t\r\n\\0101"\n', { A: 'y\t\r\nA' }],
  ['A="\t$S"\n', { A: '\tset' }],
  ["A=' #'\n", { A: ' #' }],
  ['A="\'="\n', { A: "'=" }],
  ["A='$$\u00a0'\n", { A: '$$\u00a0' }],
  ['A="\\01\'"\n', { A: "\\1'" }],
  ['A="\nS\n\\\r"\n', { A: '\nS\n\\\r' }],
  ["A='\\01\nB=\nexport C = '\n", { A: '\\01\nB=\nexport C = ' }],
  ["A='\r\n'\n", { A: '\r\n' }],
  ["A='$\\01'\n", { A: '$\\01' }],
  ['A="\\n \\""\n', { A: '\n "' }],
  ["A='\nB=\nB=é'\n", { A: '\nB=\nB=é' }],
  ['A="\\01\tx$$\r\n\\$"\n', { A: '\\1\tx$\r\n$' }],
  ['A="\\\'${U:-x}"\n', { A: "\\'x" }],
  ['A="=\\0101\nS\n"\n', { A: '=A\nS\n' }],
  ['A=\r$\n', { A: '$' }],
  ['A="\\0101\'\r\'\r\n"\n', { A: "A'\r'\r\n" }],
  ['A=$\nB=\nA: \nA: \t #\n', { A: '#', B: '' }],
  ['A=\\0101\nB=$A$\t\u00a0\n', { A: '\\0101', B: '\\0101$' }],
  ['A="\n\ry"\n', { A: '\n\ry' }],
  ['A=\\"${U:-x}\\0101\nexport C = \n', { A: '\\"x\\0101', C: '' }],
  ["A='y\\n'\n", { A: 'y\\n' }],
  ['A=$$:\n', { A: '$:' }],
  ['\ufeffA=\t$$ #$$\n', { A: '$' }],
  ['A=${U:-x}#\t: #\nA: \n', { A: '' }],
  ["A='\\0101\\y'\n", { A: '\\0101\\y' }],
  ["A='$S\u00a0é\nexport C = \r'\n", { A: '$S\u00a0é\nexport C = \r' }],
  ['A=\\"="\\$$$"\n', { A: '\\"="\\$$"' }],
  ['A="\n\ny$A$é"\n', { A: '\n\ny$é' }],
  ["A='é\nS\n\nB=$$$\nexport C = '\n", { A: 'é\nS\n\nB=$$$\nexport C = ' }],
  ["A='\u00a0'\n", { A: '\u00a0' }],
  ["A='\nB=#\\01'\n", { A: '\nB=#\\01' }],
  ["A='\r\r\n'\n", { A: '\r\r\n' }],
  ["A=\r\\$'\n", { A: "\\$'" }],
  ["A='$S\"'\n", { A: '$S"' }],
  ['\ufeffA=#\\ny\n', { A: '#\\ny' }],
  ['A="\\$\u00a0\'"\n', { A: "$\u00a0'" }],
  ["A='$S\\'\nA: x\\\"'\n", { A: '$S\'\nA: x\\"' }],
  ['A=\nA: y$$$\n', { A: 'y$$' }],
  ['A="x$\u00a0\\\'\nA: "\n', { A: "x$\u00a0\\'\nA: " }],
  ["A='$S\\0101#'\n", { A: '$S\\0101#' }],
  ['A="$A=$A\nB=\\01"\n', { A: '=\nB=\\1' }],
  ["A='#\nA: \\n'\n", { A: '#\nA: \\n' }],
  ["A=' #:\\01\\$S'\n", { A: ' #:\\01\\$S' }],
  ['A=${U:-x}=$\nB=\nB= \n', { A: 'x=$', B: '' }],
  ['A=:é\n', { A: ':é' }],
]

t.test('env files are parsed as in Compose', async (t) => {
  for (const [text, result] of files)
    t.strictSame(parseDotenv(text, env), result, JSON.stringify(text))
})

const scalars: readonly (readonly [written: string, result: string])[] = [
  ['1.10', '1.1'],
  ['1.0', '1'],
  ['1e3', '1000'],
  ['1e6', '1e+06'],
  ['1234567.5', '1.2345675e+06'],
  ['0.00001', '1e-05'],
  ['0.0001', '0.0001'],
  ['12345678901234567890123', '1.2345678901234568e+22'],
  ['18446744073709551615', '18446744073709551615'],
  ['010', '8'],
  ['08', '8'],
  ['0x10', '16'],
  ['-0', '-0'],
  ['True', 'true'],
  ['yes', 'yes'],
  ['12:30', '12:30'],
  ['2001-01-01', '2001-01-01 00:00:00 +0000 UTC'],
  ['"2001-01-01"', '2001-01-01'],
  ['2001-02-30', '2001-02-30'],
  ['2001-01-01T10:00:00', '2001-01-01T10:00:00'],
  ['2001-01-01T10:00:00.50+02:00', '2001-01-01 10:00:00.5 +0200 +0200'],
]

t.test('unquoted values become the same text as in Compose, also through aliases', async (t) => {
  for (const [written, result] of scalars) {
    const { data, isUnquoted } = parseYaml(
      `x-a: &a\n  A: &b ${written}\nservices: {web: {environment: {<<: *a, B: *b}}}`,
    )
    const { file } = readComposeFile(data, env, { rules: 'compose', isUnquoted })
    t.strictSame(file.services['web']?.environment, { A: result, B: result }, written)
  }
})
