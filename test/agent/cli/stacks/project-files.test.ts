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
  return run(['stack', 'config', '--rules=swarm', '-c', '/app/a.yml', ...words], {
    files: Object.fromEntries(inside),
    env,
  })
}

const web = `services: {web: {image: "a:\${TAG}", environment: [TOKEN]}}\n`

t.test(
  'the environment overrides .env, and a warning lists the variables taken from .env',
  async (t) => {
    const files = { 'a.yml': web, '.env': 'TAG=file\nTOKEN="a b"\nUNUSED=1\n' }
    const { err, out } = await config(files, { TAG: 'env' })
    t.match(out, 'image: a:env')
    t.match(out, 'TOKEN: a b')
    t.equal(
      err,
      'WARNING: Using TOKEN from /app/.env. "docker stack" does not read this file. Set COMPOSE_DISABLE_ENV_FILE=1 to ignore it.\n',
    )
    const all = { TAG: 'env', TOKEN: 'env' }
    t.equal((await config(files, all)).err, '', 'there is no warning if .env supplied no variable')
    const without = await config(files, { TAG: 'env', COMPOSE_DISABLE_ENV_FILE: '1' })
    t.match(without.out, 'TOKEN: null')
    t.equal(without.err, '')
  },
)

t.test(
  'an invalid .env causes only a warning, because Docker does not read the file',
  async (t) => {
    const { err, exitCode } = await config({ 'a.yml': web, '.env': 'set -e\n' }, { TAG: '1' })
    t.equal(exitCode, 0)
    t.equal(
      err,
      'WARNING: Ignoring /app/.env: line 1: expected NAME=value; a value that spans several lines must be quoted\n',
    )
  },
)

t.test('an empty service variable is not filled from .env', async (t) => {
  const files = { 'a.yml': 'services: {web: {image: a, environment: ["A="]}}\n', '.env': 'A=1\n' }
  t.match((await config(files)).out, 'A: ""')
  t.match(
    (await config(files, { A: '2' })).out,
    'A: "2"',
    'docker stack fills it from the environment',
  )
})

t.test('the syntax of an env_file entry selects the rules for parsing the file', async (t) => {
  const text = 'A="x"\nB=$TAG\n'
  const service = (entry: string) => ({
    'a.yml': `services: {web: {image: a, env_file: ${entry}}}\n`,
    'b.env': text,
  })
  const env = { TAG: '1' }
  const own = await config(service('b.env'), env)
  t.match(own.out, `A: '"x"'\n      B: $TAG`, 'a plain path uses the rules of docker stack')
  t.match(
    own.err,
    /^WARNING: \/app\/b.env: Docker Compose gives different values to A, B\. Under Swarm's rules, quotes/m,
  )
  const raw = await config(service('[{path: b.env, format: raw}]'), env)
  t.match(raw.out, `A: '"x"'\n      B: $TAG`)
  t.equal(raw.err, '')
  const compose = await config(service('[{path: b.env}]'), env)
  t.match(compose.out, 'A: x\n      B: "1"')
  const missing = await config(service('[{path: no.env, required: false}, b.env]'), env)
  t.equal(missing.exitCode, 0)
  t.match((await config(service('[{path: no.env}]'), env)).err, 'no.env: no such file or directory')
  const bad = {
    'a.yml': 'services: {web: {image: a, env_file: [{path: b.env}]}}\n',
    'b.env': '\nA="x\n',
  }
  t.equal((await config(bad)).err, '/app/b.env: line 2: the value of A has no closing quote\n')
  const labels = { 'a.yml': 'services: {web: {image: a, label_file: b.env, labels: {B: own}}}\n' }
  t.match((await config({ ...labels, 'b.env': 'A="x"\nB=y\n' })).out, 'A: x\n      B: own')
})

t.test('a file that two other files include is merged only once', async (t) => {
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
  t.match(out, /web:\n {4}image: a\n {4}user: "1"/, 'the including file takes precedence')
})

const refused: readonly (readonly [what: string, files: Files, message: string | RegExp])[] = [
  [
    'a file that includes itself indirectly',
    { 'a.yml': 'name: x\ninclude:\n  - b.yml\n', 'b.yml': 'include: [a.yml]\n' },
    '/app/b.yml:1: /app/a.yml includes itself through /app/a.yml, /app/b.yml\n',
  ],
  [
    'a missing include',
    { 'a.yml': 'include: [b.yml]\n' },
    '/app/a.yml:1: open /app/b.yml: no such file or directory\n',
  ],
  [
    'a remote include',
    { 'a.yml': 'include:\n  - oci://docker.io/x/y\n  - path: https://x.example/c.git\n' },
    /^\/app\/a.yml:2: include\[0\] is not a local file \(oci:.*\): download it first, and give its local path\n\/app\/a.yml:3: include\[1\].path is not a local file/,
  ],
  [
    'a missing env file of an include',
    { 'a.yml': 'include: [{path: b.yml, env_file: b.env}]\n', 'b.yml': 'services: {}\n' },
    '/app/b.env: no such file\n',
  ],
  [
    'a service that extends itself',
    { 'a.yml': 'services:\n  a: {extends: b}\n  b: {extends: {service: a}}\n' },
    '/app/a.yml:2: services.a.extends: service "a" extends itself through "b"\n',
  ],
  [
    'extending a missing service',
    {
      'a.yml': 'services:\n  a: {extends: {service: b, file: b/b.yml}}\n',
      'b/b.yml': 'services: {}\n',
    },
    '/app/a.yml:2: services.a.extends: there is no service "b" in /app/b/b.yml\n',
  ],
  [
    'extending an invalid service in another file',
    {
      'a.yml': 'services: {a: {extends: {service: b, file: b.yml}}}\n',
      'b.yml': 'services:\n  c: {imag: x}\n  b: {imag: x}\n',
    },
    '/app/b.yml:3: services.b.imag is not allowed here: did you mean image?\n',
  ],
  [
    'extending a service in a missing file',
    { 'a.yml': 'services:\n  web: {extends: {file: db.yml, service: db}}\n' },
    '/app/a.yml:2: services.web.extends: there is no service "db" in /app/db.yml\n',
  ],
]
for (const [what, files, message] of refused) {
  t.test(`${what} is rejected`, async (t) => {
    const { err, exitCode } = await config(files)
    if (typeof message === 'string') t.equal(err, message)
    else t.match(err, message)
    t.equal(exitCode, 1)
  })
}

t.test('include and extends have depth and size limits', async (t) => {
  const chain = (text: (next: number) => string) =>
    Object.fromEntries(
      Array.from({ length: 30 }, (_, at) => [at === 0 ? 'a.yml' : `${at}.yml`, text(at + 1)]),
    )
  const included = await config(chain((next) => `include: [${next}.yml]\n`))
  t.match(included.err, /includes are nested more than 20 levels deep/)
  const extended = await config(
    chain((next) => `services: {a: {extends: {service: a, file: ${next}.yml}}}\n`),
  )
  t.match(
    extended.err,
    /a.yml:1: services.a.extends: the chain of extended services is longer than 20/,
  )
  const many = Array.from({ length: 201 }, (_, at) => `${at}.yml`)
  const wide = Object.fromEntries(many.map((name) => [name, 'services: {}\n']))
  const { err } = await config({ ...wide, 'a.yml': `include: [${many.join(', ')}]\n` })
  t.match(err, 'a stack can have at most 200 Compose files')
})

t.test('a service with profiles is deployed only if one of its profiles is enabled', async (t) => {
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
    const { Services } = server.requests.findLast(({ path }) => path.endsWith('/plan')).body
    return {
      err,
      hasShell: Services.some(({ Spec }) => Spec.Name === 'shop_shell'),
      isPruned: changes.includes('DELETE'),
    }
  }
  for (const name of ['tools', 'debug', '*']) {
    t.match(await deployed(['--profile', name]), { err: '', hasShell: true })
  }
  t.match(await deployed([], { COMPOSE_PROFILES: 'other,debug' }), { err: '', hasShell: true })
  t.same(await deployed(['--profile', 'other']), {
    err: "WARNING: Skipping services whose profiles are not enabled: shell (tools, debug). Use --profile NAME to enable a profile, or --profile '*' to enable all profiles.\n",
    hasShell: false,
    isPruned: false,
  })
})

t.test('the stack name comes from the command line, the file or the directory', async (t) => {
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
  t.match((await deployed('services: {web: {image: a}}\n'))[0], '"Name":"me_web"')
})

t.test('secrets and configs can come from variables or inline content', async (t) => {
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
  t.match(out, 'environment: TOKEN', 'the printed file does not contain the secret')
})

t.test('a host with several addresses has an entry for each', async (t) => {
  const { out } = await config({
    'a.yml': 'services: {web: {image: a, extra_hosts: {h: [10.0.0.1, "::1"]}}}',
  })
  t.match(out, /- h:10\.0\.0\.1\n +- h:::1\n/)
})

t.test(
  'the last env file of an include wins, and can use variables from earlier files',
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

t.test(
  'each --profile flag names one profile, and the flags override COMPOSE_PROFILES',
  async (t) => {
    const files = {
      'a.yml': 'services: {one: {image: a, profiles: [a]}, two: {image: a, profiles: [b]}}',
    }
    t.equal((await config(files, {}, '--profile', 'a', '--profile', 'b')).err, '')
    for (const name of ['a,b', '']) {
      const { err } = await config(files, { COMPOSE_PROFILES: 'b' }, '--profile', name)
      t.match(err, 'not enabled: one (a), two (b)')
    }
    t.equal((await config(files, { COMPOSE_PROFILES: 'a, b' })).err, '')
    t.match(
      (await config(files, { COMPOSE_PROFILES: 'b' }, '--profile', 'a')).err,
      'not enabled: two (b)',
    )
  },
)

t.test('a variable inside a default is not replaced and causes a warning', async (t) => {
  const { out, err } = await config(
    { 'a.yml': `services: {web: {image: a, user: "\${A:-\${B}}"}}` },
    { A: 'a' },
  )
  t.match(out, 'user: a}')
  t.match(err, 'a.yml:1: services.web.user: the default of A contains a variable')
})

t.test('a decimal mode from a variable stays decimal', async (t) => {
  const files = {
    'a.yml':
      'services: {web: {image: a, secrets: [{source: k, mode: $MODE}]}}\nsecrets: {k: {external: true}}',
  }
  const modes = { 256: 0o400, 288: 0o440, 420: 0o644 }
  const octal = { 400: 0o400, 440: 0o440, '0440': 0o440, '0256': 0o256, 711: 0o711 }
  for (const [MODE, want] of Object.entries({ ...modes, ...octal })) {
    t.match((await config(files, { MODE })).out, `mode: ${want}\n`)
  }
})
