// Tests the stack commands as Compose's users run them: the stored rules, the search for files and
// names, --env-file, override files and external objects.

import t, { type Test } from 'tap'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

type Texts = Readonly<Record<string, string>>

/** Starts a manager. `stack` runs a command in /home/me, against which file names are resolved. */
async function open(t: Test, routes: Routes = {}) {
  const server = await startApiServer({ ...routes, ...stackRoutes() })
  t.teardown(server.close)
  const stack = (line: string, files: Texts, env: Texts = {}) => {
    const absolute = Object.entries(files).map(([name, text]) => [`/home/me/${name}`, text])
    const all = { ...files, ...Object.fromEntries(absolute) }
    return run(['-H', server.host, 'stack', ...line.split(' ')], { files: all, env })
  }
  return { server, stack }
}

const plain = 'services: {web: {image: a}}\n'
const global = 'services: {web: {image: a, deploy: {update_config: {delay: 1s}}}}\n'

t.test('a deployed stack keeps its rules until --rules switches them', async (t) => {
  const { stack } = await open(t)
  const first = await stack('deploy -c a.yml shop', { 'a.yml': plain })
  t.equal(
    first.rules,
    "Stack shop follows Compose's rules because a.yml does not declare version 3. Use --rules swarm to change this.\n" +
      'Unlike Compose, Skep restarts a failed service that has no restart key (web). To prevent this, set restart: "no".\n',
  )
  const files = { 'a.yml': global }
  for (const verb of ['diff', 'config', 'deploy']) {
    const { rules, err } = await stack(`${verb} -c a.yml shop`, files)
    if (verb === 'deploy') t.equal(rules, undefined)
    else t.match(rules, "Compose's rules because it was deployed with them")
    t.notMatch(rules + err, /switch|--rules/)
  }
  const stated = await stack('diff -c a.yml shop', { 'a.yml': `x-skep-rules: swarm\n${global}` })
  t.match(stated.err, /x-skep-rules does not change a deployed stack.*--rules swarm/)
  t.equal((await stack('diff --exit-code -c a.yml shop', files)).exitCode, 0)
  const switched = await stack('deploy --rules swarm -c a.yml shop', files)
  t.match(switched.err, /switches from Compose's rules to Swarm's rules.*\n~ service shop_web\n/)
  t.match((await stack('diff -c a.yml shop', { 'a.yml': plain })).rules, "Swarm's rules")
  t.equal((await stack('ls', {})).out, 'NAME      SERVICES\nshop      1\n')
  t.equal((await stack('ls --format {{.Rules}}', {})).out, 'swarm\n')
})

t.test('nothing is deployed if the rules of the stack could not be read', async (t) => {
  const routes = stackRoutes()
  const answers = [{ status: 500, body: { message: 'no leader' } }]
  const server = await startApiServer({
    ...routes,
    'GET /services': () => answers.pop() ?? { body: [] },
  })
  t.teardown(server.close)
  const words = ['-H', server.host, 'stack', 'deploy', '-c', 'a.yml', 'shop']
  t.match(await run(words, { files: { 'a.yml': plain } }), { exitCode: 1, err: /no leader/ })
  t.strictSame(changesOf(server.requests), [])
})

t.test('invalid rules are rejected', async (t) => {
  const { stack } = await open(t)
  t.match(await stack('config --rules docker -c a.yml', { 'a.yml': plain }), {
    exitCode: 1,
    err: 'invalid value "docker" for --rules: use compose or swarm\n',
  })
  t.match(await stack('config -c a.yml', { 'a.yml': `${plain}x-skep-rules: docker\n` }), {
    exitCode: 1,
    err: 'a.yml:2: x-skep-rules must be compose or swarm, not "docker"\n',
  })
})

t.test('the output of stack config keeps its rules', async (t) => {
  const { stack } = await open(t)
  const restarted = 'version: "3"\nservices: {web: {image: a, restart: always}}\n'
  for (const text of [plain, global, restarted, `${plain}x-skep-rules: swarm\n`]) {
    for (const rules of ['compose', 'swarm']) {
      const { out } = await stack(`config --rules ${rules} -c a.yml`, { 'a.yml': text })
      const again = await stack('config -c b.yml', { 'b.yml': out })
      t.match(again.rules, new RegExp(`follows ${rules}`, 'i'), out)
    }
  }
  t.notMatch((await stack('config -c a.yml', { 'a.yml': global })).out, 'x-skep-rules')
  const dollar = { 'compose.yaml': 'services: {web: {image: a, command: [a$$b]}}' }
  t.match((await stack('config', dollar)).out, /^name: me\n[\s\S]*- a\$\$b\n/m)
  t.match((await stack('config -f compose.yaml', dollar)).out, '- a$$b\n')
  t.match((await stack('config -c compose.yaml', dollar)).out, '- a$b\n')
})

const image = (name: string): string => `services: {web: {image: "${name}"}}\n`
const projects: readonly (readonly [string, Texts, Texts, want: RegExp, flags?: string])[] = [
  [
    'compose.yaml is preferred to docker-compose.yml',
    { 'docker-compose.yml': image('old'), 'compose.yaml': image('new') },
    {},
    /image: new/,
  ],
  [
    'the override file is merged',
    { 'docker-compose.yml': image('a'), 'compose.override.yaml': image('b') },
    {},
    /image: b/,
  ],
  [
    'a parent directory supplies the file, the variables and the name',
    { '/home/compose.yml': image('$A.$B'), '/home/.env': 'A=far\nB=far', '.env': 'B=near' },
    {},
    /name: home\n[\s\S]*image: far\.near/,
  ],
  [
    'COMPOSE_FILE in .env replaces the search',
    { '.env': 'COMPOSE_FILE=My App.2/a.yml:b.yml', 'My App.2/a.yml': plain, 'b.yml': image('b') },
    {},
    /name: myapp2\n[\s\S]*image: b/,
  ],
  [
    'the name in the file is normalized',
    { 'compose.yaml': `name: _My.Shop\n${image('$COMPOSE_PROJECT_NAME')}` },
    {},
    /name: myshop\n[\s\S]*image: myshop/,
  ],
  [
    'COMPOSE_PROJECT_NAME overrides the name in the file',
    { 'compose.yaml': `name: shop\n${plain}`, '.env': 'COMPOSE_PROJECT_NAME=live' },
    {},
    /name: live\n/,
  ],
  [
    '--env-file replaces .env, a later file wins, and the environment wins over both',
    { 'compose.yaml': image(`$A$B$C\${D:-x}`), '.env': 'D=d', a: 'A=a\nB=a', b: 'B=b\nC=b' },
    { C: 'c' },
    /image: abcx/,
    ' --env-file a --env-file b',
  ],
  [
    'COMPOSE_ENV_FILES is the default of --env-file',
    { 'compose.yaml': image('$A$B'), a: 'A=a', b: 'B=b' },
    { COMPOSE_ENV_FILES: 'a,b' },
    /image: ab/,
  ],
]
for (const [name, files, env, want, flags = ''] of projects) {
  t.test(name, async (t) => {
    const { out, err } = await (await open(t)).stack(`config${flags}`, files, env)
    t.match(out, want, err)
  })
}

t.test('a missing env file and an invalid project name are rejected', async (t) => {
  const { stack } = await open(t)
  const files = { 'compose.yaml': plain }
  t.match(await stack('deploy --env-file no', files), { exitCode: 1, err: 'no: no such file' })
  t.match(await stack('deploy', files, { COMPOSE_PROJECT_NAME: 'My Shop' }), {
    exitCode: 1,
    err: 'invalid COMPOSE_PROJECT_NAME "My Shop"',
  })
})

t.test('a named file keeps its name if COMPOSE_PROJECT_NAME differs', async (t) => {
  const { stack } = await open(t)
  const files = { 'a.yml': `name: Shop\n${plain}` }
  t.match(await stack('deploy -c a.yml', files, { COMPOSE_PROJECT_NAME: 'live' }), {
    out: 'Creating service Shop_web',
    err: 'The name Shop in the file overrides COMPOSE_PROJECT_NAME',
  })
})

t.test('an override file is merged as Compose merges it', async (t) => {
  const { stack } = await open(t)
  const secrets = 'secrets: {s: {external: true}, t: {external: true}}'
  const file = (service: string, rest: string): string =>
    `services: {web: {image: a, ${service}}}\n${rest}\n${secrets}\n`
  const merged = await stack('config --rules compose', {
    'compose.yaml': file(
      'command: x, read_only: true, dns: [10.0.0.1], networks: {k: {aliases: [x]}}, secrets: [s], devices: ["/dev/a:/dev/x"]',
      'networks: {k: {internal: true}, l: {external: true}}\nvolumes: {v: {name: w, external: true}}',
    ),
    'compose.override.yaml': file(
      'command: null, read_only: false, dns: [10.0.0.1], networks: {k: {aliases: [y]}}, secrets: [{source: t, target: s}], devices: ["/dev/b:/dev/x"]',
      'networks: {k: {attachable: true}, l: {external: false}}\nvolumes: {v: {external: true}}',
    ),
  })
  const single = await stack('config --rules compose', {
    'compose.yaml': file(
      'dns: [10.0.0.1], networks: {k: {aliases: [x, y]}}, secrets: [{source: t, target: s}], devices: ["/dev/b:/dev/x"]',
      'networks: {k: {internal: true, attachable: true}, l: {}}\nvolumes: {v: {name: w, external: true}}',
    ),
  })
  t.match(merged, { exitCode: 0, err: /^$/ })
  t.equal(merged.out, single.out)
})

t.test('stack config --quiet rejects the files that stack deploy rejects', async (t) => {
  const { stack } = await open(t)
  for (const text of [
    'services: {web: {}}',
    'services: {web: {image: a, restart: sometimes}}',
    'services: {web: {image: a, networks: [gone]}}',
    'services: {web: {image: a, secrets: [k]}}\nsecrets: {k: {file: gone}}',
    'services: {web: {image: a, depends_on: {gone: {condition: service_healthy}}}}',
    'services: {a: &a {image: a, deploy: {labels: {skep.host: "a.example:80"}}}, b: *a}',
    'services: {a: {image: a, ports: ["80:80"]}, b: {image: a, ports: ["80:81"]}}',
  ]) {
    const { err } = await stack('deploy', { 'compose.yaml': text })
    const printed = await stack('config -q', { 'compose.yaml': text })
    t.strictSame([printed.exitCode, printed.out, printed.err], [1, '', err], text)
  }
})

t.test('only the external objects that services use must exist', async (t) => {
  const { stack } = await open(t, {
    'GET /skep/volumes': () => ({ body: { Volumes: [{ Name: 'there' }] } }),
  })
  const files = (volume: string) => ({
    'compose.yaml': `services: {web: {image: a, volumes: ["${volume}:/v"]}}
volumes: {there: {external: true}, gone: {external: true}}
secrets: {shop_key: {external: true}}
configs: {shop_motd: {external: true}}
`,
  })
  t.equal((await stack('deploy --rules compose one', files('there'))).exitCode, 0)
  t.match(await stack('deploy --rules compose two', files('gone')), {
    exitCode: 1,
    err: 'compose.yaml:2: volumes.gone: the external volume gone was not found on any node; create it with "agent volume create gone"',
  })
  t.equal((await stack('deploy --rules swarm two', files('gone'))).exitCode, 0)
})

t.test('a secret that no deployed service uses needs no contents', async (t) => {
  const { stack } = await open(t)
  const files = {
    'compose.yaml': `services: {web: {image: a}, shell: {image: a, profiles: [x], secrets: [token]}}
secrets: {token: {environment: TOKEN}, key: {file: gone}}
`,
  }
  t.match(await stack('deploy', files), { exitCode: 0 })
  t.match(await stack('deploy --profile x', files), { exitCode: 1, err: 'TOKEN is not set' })
})

t.test('a new stack gets no edition from a released manager', async (t) => {
  for (const [version, hasEdition] of [
    ['0.2.0', false],
    ['0.3.0', true],
  ] as const) {
    const headers = { 'api-version': '1.47', 'skep-version': version }
    const server = await startApiServer({
      ...stackRoutes(),
      'GET /services': () => ({ headers, body: [] }),
    })
    t.teardown(server.close)
    await run(['-H', server.host, 'stack', 'deploy', '-c', 'a.yml', 'shop'], {
      files: { 'a.yml': plain },
    })
    t.equal(JSON.stringify(server.requests).includes('io.skep.stack.edition'), hasEdition, version)
  }
})

t.test('a service that runs again is not listed as unchanged', async (t) => {
  const { stack } = await open(t)
  const files = {
    'a.yml': 'services: {web: {image: a}, job: {image: a, deploy: {mode: replicated-job}}}',
  }
  await stack('deploy -c a.yml shop', files)
  t.match(
    (await stack('deploy -c a.yml shop', files)).out,
    /Updating service shop_job .*\nUnchanged services: shop_web\n$/s,
  )
})

t.test("-f gives a new stack Compose's rules, unless its file has a sign of Swarm", async (t) => {
  const { stack } = await open(t)
  const files = { 'a.yml': `version: "3.6"\n${plain}`, 'b.yml': `version: "3.6"\n${global}` }
  t.match((await stack('diff -f a.yml shop', files)).rules, "follows Compose's")
  for (const line of ['diff -f b.yml shop', 'up -c a.yml shop', 'diff -f a.yml shop'])
    t.match((await stack(line, files)).rules, "follows Swarm's", line)
})

t.test("a project that gets Swarm's rules from its labels learns what it loses", async (t) => {
  const Volumes = { '/uploads': {}, '/kept': {} }
  const { stack } = await open(t, { 'GET /images/': () => ({ body: { Config: { Volumes } } }) })
  const text = `volumes: {kept: {}}
services:
  web:
    image: a
    volumes: [/cache, "kept:/kept"]
    networks: {default: {ipv4_address: 10.9.0.5}}
    deploy: {labels: {team: a}}
`
  const warnings = async (verb: string, more = ''): Promise<string> =>
    (await stack(`${verb} -c a.yml shop`, { 'a.yml': text + more })).err
  const loss =
    /delete the data in web:\/cache(,| and) web:\/uploads with each task, and do not assign 10.9.0.5\./
  t.notMatch(await warnings('diff', 'x-skep-rules: swarm'), loss)
  t.match(await warnings('diff'), loss)
  t.match(await warnings('deploy'), loss)
  t.notMatch(await warnings('deploy'), loss, 'only the first deployment chooses the rules')
})

t.test('an unchanged label that names a secret is not announced again', async (t) => {
  const { stack } = await open(t)
  const labels = 'skep.host: "a.example:80", skep.host.https: "secret:tls"'
  const files = {
    'compose.yaml': `name: shop\nservices: {web: {image: a, labels: {${labels}}}}\nsecrets: {tls: {file: ./tls}}`,
    tls: 'x',
  }
  t.match((await stack('deploy', files)).err, /now uses .*secret:tls/)
  t.notMatch((await stack('deploy', files)).err, /now uses/)
})

t.test("Skep's labels work under labels, and leave the rules alone", async (t) => {
  const { server, stack } = await open(t)
  const deploy = (labels: string) =>
    stack('deploy', {
      'compose.yaml': `name: shop\nservices: {web: {image: a, labels: {team: x, ${labels}}}}`,
    })
  const sent = () =>
    JSON.stringify(
      server.requests.findLast(({ path }) => /^\/services\/.*(create|update)/.test(path))?.body,
    )
  const first = await deploy('skep.host: "a.example:80", skep.host.hsts: "true"')
  t.match(first, {
    exitCode: 0,
    rules: "Compose's rules",
    err: /Service shop_web now uses skep.host="a.example:80", skep.host.hsts/,
  })
  t.match(sent(), /skep\.host.*TaskTemplate/)
  t.notMatch(sent(), /TaskTemplate.*skep\.host/)
  t.notMatch((await deploy('skep.host: "a.example:80", skep.host.hsts: "true"')).err, /now uses/)

  const mistyped = 'skep.host: "a.example:80", skep.host-auth: "secret:users"'
  t.match(await deploy(mistyped), {
    exitCode: 1,
    err: /compose.yaml:2.*did you mean skep.host.auth/,
  })
  await deploy('other: x')
  t.match(await deploy(mistyped), {
    exitCode: 0,
    err: /Skep ignores skep.host, skep.host-auth until/,
  })
  t.notMatch(sent(), /skep\.host.*TaskTemplate/, 'the domain is not served without its password')
  t.notMatch((await deploy('skep.host: "https://ann:honey@a.example"')).err, /honey/)
})

t.test('labels that a release has ignored do not stop a deployment', async (t) => {
  const { stack } = await open(t)
  const files = {
    'a.yml': 'services: {a: &a {image: a, labels: {skep.host: "a.example:80"}}, b: *a}',
  }
  t.match(await stack('deploy -c a.yml shop', files), {
    exitCode: 0,
    err: /another service of the file has the host/,
  })
})

t.test('stack config prints the labels where they were written', async (t) => {
  const { stack } = await open(t)
  const files = { 'compose.yaml': 'services: {web: {image: a, labels: {skep.update: tag}}}' }
  t.notMatch((await stack('config', files)).out, /deploy:/)
})

t.test('the data of a removed stack outweighs the signs of the other rules', async (t) => {
  const { stack } = await open(t, {
    'GET /skep/stacks/shop/rules': () => ({ body: { Rules: 'compose' } }),
  })
  const rulesOf = async (text: string) =>
    (await stack('diff -c a.yml shop', { 'a.yml': text })).rules
  t.match(await rulesOf(global), "Compose's rules because its existing data")
  t.match(await rulesOf(`x-skep-rules: swarm\n${global}`), "Swarm's rules")
})

t.test('stack diff names the unchanged services that a deployment would update', async (t) => {
  const { stack } = await open(t)
  const files = {
    'a.yml': 'services: {web: {image: a}, job: {image: a, deploy: {mode: replicated-job}}}',
  }
  await stack('deploy -c a.yml shop', files)
  t.match(await stack('diff --exit-code -c a.yml shop', files), {
    exitCode: 0,
    out: 'No settings would change in stack shop, but a deployment would apply them again to shop_job\n',
  })
})

t.test('a label that conflicts with a stack on each node is ignored with a warning', async (t) => {
  const { stack } = await open(t)
  const text =
    'x-skep-each-node: true\nservices: {web: {image: a, labels: {skep.ingress.scope: cluster}}}'
  t.match(await stack('diff -c a.yml shop', { 'a.yml': text }), {
    exitCode: 0,
    err: /Skep ignores skep.ingress.scope until .* conflicts with x-skep-each-node/,
  })
})
