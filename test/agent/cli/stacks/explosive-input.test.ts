// Tests that input which is deeply nested, or which expands to an enormous size, is rejected.

import t from 'tap'
import { run } from '../support/memory-io.ts'

const lines = (count: number, line: (index: number) => string): string =>
  Array.from({ length: count }, (_, index) => `${line(index)}\n`).join('')
const web = (settings: string): string => `services: {web: {image: a, ${settings}}}\n`
const long = 'x'.repeat(100_000)
const tooDeep = /a\.yml:\d+: nested more than 100 levels deep/
const tooLong = /more than 32000000 characters/

const cases: readonly (readonly [name: string, error: RegExp, file: string, envFile?: string])[] = [
  ['nested flow lists', tooDeep, `a: ${'['.repeat(2_000_000)}`],
  ['nested flow mappings', tooDeep, `a: ${'{a: '.repeat(90_000)}`],
  ['nested block lists', tooDeep, `a:\n${'- '.repeat(150_000)}`],
  ['nested explicit keys', tooDeep, '? '.repeat(150_000)],
  ['nested block mappings', tooDeep, lines(800, (at) => `${' '.repeat(at)}a:`)],
  [
    'nested aliases',
    tooDeep,
    `x-0: &a0 a\n${lines(99, (at) => `x-${at + 1}: &a${at + 1} [[*a${at}]]`)}`,
  ],
  ['a huge number of items', /more than 400000 items/, `a: [${'[],'.repeat(1_000_000)}]`],
  ['a huge number of lines', /more than 400000 items or lines/, '\n'.repeat(500_000)],
  ['a huge value', /a value has more than 2097152 characters/, `a: "${long.repeat(30)}"`],
  ['closing brackets', /a\.yml:1: /, `a: ${']'.repeat(390_000)}`],
  ['aliases of a long string', tooLong, `x-a: &a ${long}\nx-b: [${'*a,'.repeat(400)}]`],
  ['nested variables', /nested more than 20 levels/, web(`user: "${`\${A:-`.repeat(400_000)}"`)],
  ['a long variable in many values', tooLong, web(`command: [${'$A,'.repeat(400)}]`), `A=${long}`],
  [
    'variables that double',
    tooLong,
    web('env_file: [{path: .env}]'),
    `A=x\n${lines(40, () => 'A=$A$A')}`,
  ],
  [
    'a large env file in many services',
    tooLong,
    `services:\n${lines(400, (at) => `  s${at}: {env_file: .env}`)}`,
    `A=${long}`,
  ],
  [
    'many extensions of a large service',
    tooLong,
    `services:\n  a: {user: ${long}}\n${lines(400, (at) => `  s${at}: {extends: a}`)}`,
  ],
]

t.test('a deeply nested template is rejected', async (t) => {
  const templates = ['{{if .Task}}'.repeat(1_300), `{{.Task.ID ${'('.repeat(16_000)}}}`]
  for (const template of templates) {
    const files = { '/app/a.yml': web(`hostname: "${template}"`) }
    const { err } = await run(['stack', 'config', '--rules', 'swarm', '-c', '/app/a.yml'], {
      files,
    })
    t.match(err, 'nested more than 500 levels deep')
  }
})

for (const [name, error, file, envFile = ''] of cases) {
  t.test(`a file with ${name} is rejected with a short message`, async (t) => {
    for (const rules of ['compose', 'swarm']) {
      const files = { '/app/a.yml': file, '/app/.env': envFile }
      const words = ['stack', 'config', '--rules', rules, '-c', '/app/a.yml']
      const { err, exitCode } = await run(words, { files })
      t.equal(exitCode, 1)
      t.match(err, error)
      t.ok(err.length < 1000)
    }
  })
}
