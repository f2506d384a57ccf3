// Tests Compose files that refer to other files through include, extends, env_file and `.env`,
// including warnings and limits.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

type Files = Readonly<Record<string, string>>

/** Runs `stack config` on /app/a.yml, with the given files in /app. */
function config(files: Files, env: Files = {}, ...words: readonly string[]) {
  const inside = Object.entries(files).map(([name, text]) => [`/app/${name}`, text])
  return run(['stack', 'config', '-c', '/app/a.yml', ...words], {
    files: Object.fromEntries(inside),
    env,
  })
}

const web = `services: {web: {image: "a:\${TAG}", environment: [TOKEN]}}\n`

t.test('.env stands behind the environment, and a line names what came from it', async (t) => {
  const files = { 'a.yml': web, '.env': 'TAG=file\nTOKEN="a b"\nUNUSED=1\n' }
  const { err, out } = await config(files, { TAG: 'env' })
  t.match(out, 'image: a:env')
  t.match(out, 'TOKEN: a b')
  t.equal(
    err,
    "WARNING: from /app/.env, as the environment has no TOKEN: docker's stacks do not read that file; COMPOSE_DISABLE_ENV_FILE=1 leaves it out\n",
  )
  const all = { TAG: 'env', TOKEN: 'env' }
  t.equal((await config(files, all)).err, '', 'nothing is said when nothing came from it')
  const without = await config(files, { TAG: 'env', COMPOSE_DISABLE_ENV_FILE: '1' })
  t.match(without.out, 'TOKEN: null')
  t.equal(without.err, '')
})

t.test('a .env that is no such file stops nobody, as docker does not read it', async (t) => {
  const { err, exitCode } = await config({ 'a.yml': web, '.env': 'set -e\n' }, { TAG: '1' })
  t.equal(exitCode, 0)
  t.equal(
    err,
    'WARNING: /app/.env is passed over: line 1: does not begin with NAME=: put a value of several lines in quotes\n',
  )
})

t.test('what is empty in a service stays so, whatever .env says', async (t) => {
  const files = { 'a.yml': 'services: {web: {environment: ["A="]}}\n', '.env': 'A=1\n' }
  t.match((await config(files)).out, 'A: ""')
  t.match((await config(files, { A: '2' })).out, 'A: "2"', "docker's stacks take it from there")
})

t.test('env files are read by the rules that they are named with', async (t) => {
  const text = 'A="x"\nB=$TAG\n'
  const service = (entry: string) => ({
    'a.yml': `services: {web: {env_file: ${entry}}}\n`,
    'b.env': text,
  })
  const env = { TAG: '1' }
  const own = await config(service('b.env'), env)
  t.match(own.out, `A: '"x"'\n      B: $TAG`, "as docker's stacks")
  t.match(own.err, /^WARNING: \/app\/b.env: the quotes are part of A, as docker's stacks have it/)
  const raw = await config(service('[{path: b.env, format: raw}]'), env)
  t.match(raw.out, `A: '"x"'\n      B: $TAG`)
  t.equal(raw.err, '')
  const compose = await config(service('[{path: b.env}]'), env)
  t.match(compose.out, 'A: x\n      B: "1"')
  const missing = await config(service('[{path: no.env, required: false}, b.env]'), env)
  t.equal(missing.exitCode, 0)
  t.match((await config(service('[{path: no.env}]'), env)).err, 'no.env: no such file or directory')
  const bad = { 'a.yml': 'services: {web: {env_file: [{path: b.env}]}}\n', 'b.env': '\nA="x\n' }
  t.equal((await config(bad)).err, '/app/b.env: line 2: the value of A has no closing quote\n')
  const labels = { 'a.yml': 'services: {web: {label_file: b.env, labels: {B: own}}}\n' }
  t.match((await config({ ...labels, 'b.env': 'A="x"\nB=y\n' })).out, 'A: x\n      B: own')
})

t.test('files that two others include are there once', async (t) => {
  const db = 'services: {db: {image: d, cap_add: [SYS_NICE]}}\n'
  const files = {
    'a.yml': 'include: [b/b.yml, c.yml]\nservices: {web: {image: a}}\n',
    'b/b.yml': 'include: [../db.yml]\nservices: {b: {image: b, volumes: ["./x:/x"]}}\n',
    'c.yml': 'include: [{path: db.yml}]\nservices: {web: {image: c, user: "1"}}\n',
    'db.yml': db,
  }
  const { err, out } = await config(files)
  t.equal(err, '')
  t.equal(out.match(/SYS_NICE/g)?.length, 1)
  t.match(out, 'source: /app/b/x')
  t.match(out, /web:\n {4}image: a\n {4}user: "1"/, 'the word of the file itself goes first')
})

const refused: readonly (readonly [what: string, files: Files, message: string | RegExp])[] = [
  [
    'an include of itself, by way of another',
    { 'a.yml': 'name: x\ninclude:\n  - b.yml\n', 'b.yml': 'include: [a.yml]\n' },
    '/app/b.yml:1: /app/a.yml includes itself, by way of /app/a.yml, /app/b.yml\n',
  ],
  [
    'an include that is not there',
    { 'a.yml': 'include: [b.yml]\n' },
    '/app/a.yml:1: open /app/b.yml: no such file or directory\n',
  ],
  [
    'an include from elsewhere',
    { 'a.yml': 'include:\n  - oci://docker.io/x/y\n  - path: https://x.example/c.git\n' },
    /^\/app\/a.yml:2: include\[0\] is not on this machine \(oci:.*\): fetch it first, and name the file\n\/app\/a.yml:3: include\[1\].path is not on this machine/,
  ],
  [
    'a named env file that is not there',
    { 'a.yml': 'include: [{path: b.yml, env_file: b.env}]\n', 'b.yml': 'services: {}\n' },
    '/app/b.env: there is no such file\n',
  ],
  [
    'what extends itself',
    { 'a.yml': 'services:\n  a: {extends: b}\n  b: {extends: {service: a}}\n' },
    '/app/a.yml:2: services.a.extends: service "a" extends itself, by way of "b"\n',
  ],
  [
    'what extends a service that is not there',
    {
      'a.yml': 'services:\n  a: {extends: {service: b, file: b/b.yml}}\n',
      'b/b.yml': 'services: {}\n',
    },
    '/app/a.yml:2: services.a.extends: there is no service "b" in /app/b/b.yml\n',
  ],
  [
    'what is wrong in the service of another file',
    {
      'a.yml': 'services: {a: {extends: {service: b, file: b.yml}}}\n',
      'b.yml': 'services:\n  c: {imag: x}\n  b: {imag: x}\n',
    },
    '/app/b.yml:3: services.b.imag is not allowed here: did you mean image?\n',
  ],
  [
    'a service of a file that is not there',
    { 'a.yml': 'services:\n  web: {extends: {file: db.yml, service: db}}\n' },
    '/app/a.yml:2: services.web.extends: there is no service "db" in /app/db.yml\n',
  ],
]
for (const [what, files, message] of refused) {
  t.test(`refused: ${what}`, async (t) => {
    const { err, exitCode } = await config(files)
    if (typeof message === 'string') t.equal(err, message)
    else t.match(err, message)
    t.equal(exitCode, 1)
  })
}

t.test('includes and extends have an end', async (t) => {
  const chain = (text: (next: number) => string) =>
    Object.fromEntries(
      Array.from({ length: 30 }, (_, at) => [at === 0 ? 'a.yml' : `${at}.yml`, text(at + 1)]),
    )
  const included = await config(chain((next) => `include: [${next}.yml]\n`))
  t.match(included.err, /files include each other more than 20 deep/)
  const extended = await config(
    chain((next) => `services: {a: {extends: {service: a, file: ${next}.yml}}}\n`),
  )
  t.match(extended.err, /a.yml:1: services.a.extends: goes over more than 20 services/)
  const many = Array.from({ length: 201 }, (_, at) => `${at}.yml`)
  const wide = Object.fromEntries(many.map((name) => [name, 'services: {}\n']))
  const { err } = await config({ ...wide, 'a.yml': `include: [${many.join(', ')}]\n` })
  t.match(err, 'a stack has at most 200 compose files')
})

t.test('services of profiles are there when somebody asks for them', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text = 'services: {web: {image: a}, shell: {image: b, profiles: [tools, debug]}}\n'
  const deployed = async (words: readonly string[], env: Files = {}) => {
    const seen = server.requests.length
    const flags = ['--prune', '--resolve-image=never', '-c', 'a.yml', ...words]
    const all = ['-H', server.host, 'stack', 'deploy', ...flags, 'shop']
    const { err, exitCode } = await run(all, { files: { 'a.yml': text }, env })
    t.equal(exitCode, 0, err)
    const changes = changesOf(server.requests.slice(seen)).join('\n')
    return { err, hasShell: changes.includes('"shop_shell"'), isPruned: changes.includes('DELETE') }
  }
  for (const name of ['tools', 'debug', '*']) {
    t.match(await deployed(['--profile', name]), { err: '', hasShell: true })
  }
  t.match(await deployed([], { COMPOSE_PROFILES: 'other,debug' }), { err: '', hasShell: true })
  t.same(await deployed(['--profile', 'other']), {
    err: "WARNING: left out, as their profiles are not asked for: shell (tools, debug); --profile NAME asks for one, --profile '*' for all\n",
    hasShell: false,
    isPruned: false,
  })
})

t.test('the stack has the name of the command line, or else that of the file', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const deployed = async (text: string, ...words: readonly string[]) => {
    const seen = server.requests.length
    const all = ['-H', server.host, 'stack', 'deploy', '-c', 'a.yml', ...words]
    const { err } = await run(all, { files: { 'a.yml': text } })
    return [changesOf(server.requests.slice(seen)).join('\n'), err] as const
  }
  const text = `name: shop\nservices: {web: {image: "a:\${COMPOSE_PROJECT_NAME}"}}\n`
  const [own, said] = await deployed(text)
  t.match(own, /"Name":"shop_web".*"Image":"a:shop"/)
  t.equal(said, '')
  const [other, ignored] = await deployed(text, 'test')
  t.match(other, /"Name":"test_web".*"Image":"a:test"/)
  t.equal(ignored, 'Ignoring unsupported options: name\n\n')
  t.equal(
    (await deployed('services: {web: {image: a}}\n'))[1],
    'Name the stack: behind the command, or as "name" in the file\n',
  )
})

t.test('secrets and configs come from variables and from the file itself', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text = `services: {web: {image: a}}
secrets: {key: {environment: TOKEN}}
configs: {motd: {content: "hi \${TOKEN}"}}
`
  const words = ['-H', server.host, 'stack', 'deploy', '-c', 'a.yml', 'shop']
  const files = { 'a.yml': text }
  const unset = await run(words, { files })
  t.match(unset.err, 'a.yml:2: secrets.key.environment: the variable TOKEN is not set\n')
  t.strictSame(changesOf(server.requests), [])
  await run(words, { files, env: { TOKEN: 'xyz' } })
  const sent = changesOf(server.requests).join('\n')
  t.match(sent, `"Data":"${Buffer.from('xyz').toString('base64')}"`)
  t.match(sent, `"Data":"${Buffer.from('hi xyz').toString('base64')}"`)
  const { out } = await run(['stack', 'config', '-c', 'a.yml'], { files, env: { TOKEN: 'xyz' } })
  t.match(out, 'environment: TOKEN', 'a printed file has no secret in it')
})

t.test('a host with several addresses has an entry for each', async (t) => {
  const { out } = await config({
    'a.yml': 'services: {web: {extra_hosts: {h: [10.0.0.1, "::1"]}}}',
  })
  t.match(out, /- h:10\.0\.0\.1\n +- h:::1\n/)
})

t.test(
  'of the env files of an include the last goes first, and may use earlier ones',
  async (t) => {
    const { out } = await config({
      'a.yml': 'include: [{path: b.yml, env_file: [base.env, live.env]}]',
      'b.yml': web,
      'base.env': 'TAG=base\nN=7\nTOKEN=t',
      'live.env': 'TAG=live$N\nTOKEN=$TOKEN-$TAG',
    })
    t.match(out, 'TOKEN: t-live7\n    image: a:live7')
  },
)

t.test('a flag names one profile, and takes the place of the list in the variable', async (t) => {
  const files = { 'a.yml': 'services: {one: {profiles: [a]}, two: {profiles: [b]}}' }
  t.equal((await config(files, {}, '--profile', 'a', '--profile', 'b')).err, '')
  for (const name of ['a,b', '']) {
    const { err } = await config(files, { COMPOSE_PROFILES: 'b' }, '--profile', name)
    t.match(err, 'for: one (a), two (b)')
  }
  t.equal((await config(files, { COMPOSE_PROFILES: 'a, b' })).err, '')
  t.match((await config(files, { COMPOSE_PROFILES: 'b' }, '--profile', 'a')).err, 'for: two (b)')
})

t.test('a variable inside of a default is named, as it is not replaced', async (t) => {
  const { out, err } = await config(
    { 'a.yml': `services: {web: {user: "\${A:-\${B}}"}}` },
    { A: 'a' },
  )
  t.match(out, 'user: a}')
  t.match(err, 'a.yml:1: services.web.user: the default of A has a variable')
})

t.test('a decimal mode from a variable stays decimal', async (t) => {
  const files = { 'a.yml': 'services: {web: {secrets: [{source: k, mode: $MODE}]}}' }
  const modes = { 256: 0o400, 288: 0o440, 420: 0o644 }
  const octal = { 400: 0o400, 440: 0o440, '0440': 0o440, '0256': 0o256, 711: 0o711 }
  for (const [MODE, want] of Object.entries({ ...modes, ...octal })) {
    t.match((await config(files, { MODE })).out, `mode: ${want}\n`)
  }
})
