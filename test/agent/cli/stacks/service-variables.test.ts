// Tests the environment and labels that services get under Compose's rules and under Swarm's rules.

import t from 'tap'
import { parseYaml } from '../../../../agent/cli/stacks/resolve/yaml.ts'
import { run } from '../support/memory-io.ts'

type Texts = Readonly<Record<string, string>>

/** Runs `stack config` on the .yml files among `files`, and returns the service named web. */
async function config(rules: string, files: Texts, env: Texts = {}) {
  const inside = Object.entries(files).map(([name, text]) => [`/app/${name}`, text] as const)
  const named = inside.flatMap(([path]) => (path.endsWith('.yml') ? ['-c', path] : []))
  const words = ['stack', 'config', '--rules', rules, ...named]
  const { out, err, exitCode } = await run(words, { files: Object.fromEntries(inside), env })
  const data = parseYaml(out).data as { services: { web: Record<string, unknown> } } | null
  const warnings = err.split('\n').filter((line) => line.startsWith('WARNING'))
  return { web: data?.services.web ?? {}, err, warnings: warnings.join('\n'), exitCode }
}

const web = (settings: string): string => `services: {web: {image: a, ${settings}}}\n`

const shop = {
  'a.yml': web('env_file: [a.env, b.env], environment: {OWN: own, EMPTY: "", NONE: }'),
  'a.env': '\ufeffPASSWORD=hunter2 # change this\r\nNAME="My Shop"\r\nSAME=1\r\nNONE=file\r\n',
  'b.env': `FILE=\${BASE}/$OWN/$NAME\nP=a$$b  \nKEY="first\nc2VjcmV0=\nlast=="\n`,
}

t.test("under Compose's rules, env files give Compose's values without a warning", async (t) => {
  const { web, warnings } = await config('compose', shop, { BASE: '/srv', EMPTY: 'outside' })
  t.strictSame(web['environment'], {
    EMPTY: '',
    FILE: '/srv/own/My Shop',
    KEY: 'first\nc2VjcmV0=\nlast==',
    NAME: 'My Shop',
    NONE: null,
    OWN: 'own',
    P: 'a$b',
    PASSWORD: 'hunter2',
    SAME: '1',
  })
  t.equal(warnings, '')
})

t.test("under Swarm's rules, a warning names the differing variables but no value", async (t) => {
  const { web, warnings } = await config('swarm', shop, { BASE: '/srv', EMPTY: 'outside' })
  t.has(web['environment'], { PASSWORD: 'hunter2 # change this', P: 'a$$b  ', EMPTY: 'outside' })
  t.match(warnings, 'different values to PASSWORD, NAME, FILE, P, KEY, EMPTY.')
  t.notMatch(warnings, /hunter2|c2VjcmV0|My Shop/)
})

t.test('an env file that docker stack rejects has the same meaning under both rules', async (t) => {
  const files = { 'a.yml': web('env_file: a.env'), 'a.env': 'export A="1" # one\n' }
  const swarm = await config('swarm', files)
  t.strictSame([swarm.web['environment'], swarm.warnings], [{ A: '1' }, ''])
  const { err } = await config('swarm', { ...files, 'a.env': 'A=1\nmy secret\n' })
  t.match(err, '/app/a.env: line 2: expected NAME=value')
  t.notMatch(err, 'secret')
})

t.test(
  "environment overrides the env file of a later Compose file under Compose's rules",
  async (t) => {
    const files = {
      'a.yml': web('environment: {A: base, B: base}'),
      'b.yml': web('env_file: a.env, environment: {B: }'),
      'a.env': 'A=file\n',
    }
    t.strictSame((await config('compose', files)).web['environment'], { A: 'base', B: null })
    const swarm = await config('swarm', files)
    t.strictSame(swarm.web['environment'], { A: 'file', B: 'base' })
    t.match(swarm.warnings, 'different values to A, B.')
  },
)

t.test(
  "a variable without a value overrides an inherited value under Compose's rules",
  async (t) => {
    const files = {
      'a.yml': 'services: {a: {image: a, environment: [A=1]}, web: {extends: a, environment: [A]}}',
    }
    t.strictSame((await config('compose', files, { A: '2' })).web['environment'], { A: '2' })
  },
)

t.test('a $ in a password causes a warning that reveals no part of the password', async (t) => {
  const files = { 'a.yml': web('env_file: a.env'), 'a.env': 'PASSWORD=ab$cdef\n' }
  const { warnings } = await config('compose', files)
  t.match(warnings, '/app/a.env: The value of PASSWORD refers to a variable that is not set')
  t.notMatch(warnings, 'cdef')
})

t.test("a label file cannot use the project's variables under Compose's rules", async (t) => {
  const files = { 'a.yml': web('label_file: [a, b]'), a: 'x=1$V\n', b: 'x=2\ny=$x\n' }
  t.strictSame((await config('compose', files, { V: 'v' })).web['labels'], { x: '2', y: '1' })
})

t.test('the rules decide how .env is read', async (t) => {
  const files = { 'a.yml': web('user: "u$A"'), '.env': 'A= # none\n' }
  t.equal((await config('compose', files)).web['user'], 'u# none')
  t.equal((await config('swarm', files)).web['user'], 'u')
  const broken = { ...files, '.env': 'A="x\n' }
  t.equal((await config('compose', broken)).exitCode, 1)
  t.equal((await config('swarm', broken)).exitCode, 0)
})

t.test("a nested default has Compose's meaning where Swarm's meaning is invalid", async (t) => {
  const files = { 'a.yml': `services: {web: {image: "a:\${A:-\${B}}", scale: "\${A:-\${B}}"}}` }
  const { web, warnings } = await config('swarm', files, { B: '2' })
  t.strictSame([web['image'], String(web['scale']), warnings], ['a:2', '2', ''])
})
