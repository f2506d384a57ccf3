// Tests which images a deployment builds, and with which arguments. The builder is a stand-in that
// shares its images with the manager. test/e2e/services/building.test.ts uses real builders.

import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import type { CliIo } from '../../../../agent/cli/cli-io.ts'
import { type Routes, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

type Texts = Readonly<Record<string, string>>

const node = (ID: string, Architecture: string) => ({
  ID,
  Description: { Platform: { OS: 'linux', Architecture } },
})

async function open(t: Test, routes: Routes = {}) {
  /** Maps the names and IDs of the manager's images to their IDs. */
  const images = new Map<string, string>()
  const builds: { words: readonly string[]; env: Texts }[] = []
  const world = { source: '1', probes: { docker: 'amd64 Docker' } as Texts, broken: '' }
  const nameIn = (path: string): string =>
    decodeURIComponent(path.replace(/^\/images\/|\/(json|tag)$/g, ''))
  const server = await startApiServer({
    'GET /nodes': () => ({ body: [node('n1', 'x86_64')] }),
    'GET /images/json': () => ({ body: [] }),
    'GET /tasks': () => ({ body: [] }),
    'GET /images/': ({ path }) => {
      const Id = images.get(nameIn(path))
      return Id === undefined ? { status: 404, body: {} } : { body: { Id } }
    },
    'POST /images/': ({ path, query }) => {
      images.set(`${query.get('repo')}:${query.get('tag')}`, nameIn(path))
      return {}
    },
    'DELETE /images/': ({ path }) => ({ body: images.delete(nameIn(path)) }),
    ...stackRoutes(),
    ...routes,
  })
  t.teardown(server.close)
  const programs: Pick<CliIo, 'runProgram' | 'showProgram'> = {
    runProgram: async ([name]) => {
      const output = world.probes[name]
      return output === undefined ? { output: '', failure: 'is not installed' } : { output }
    },
    showProgram: async (all, { env }) => {
      const at = all.indexOf('--iidfile')
      const words = all.toSpliced(at, 2)
      builds.push({ words, env })
      if (words.at(-1) === world.broken) return 'exited with code 1'
      const id = `sha256:${createHash('sha256').update(`${world.source}${words}`).digest('hex')}`
      images.set(id, id)
      writeFileSync(all[at + 1] ?? '', id)
      return undefined
    },
  }
  const stack = (line: string, given: string | Texts, env: Texts = {}) => {
    const texts = typeof given === 'string' ? { 'compose.yaml': given } : given
    const absolute = Object.entries(texts).map(([name, text]) => [`/home/me/${name}`, text])
    const files = { ...texts, ...Object.fromEntries(absolute) }
    builds.length = 0
    const words = ['-H', server.host, 'stack', ...line.split(' ')]
    return run(words, { files, env, programs, isReadingFiles: true })
  }
  const changes = (): readonly string[] =>
    changesOf(server.requests.filter(({ path }) => /^\/(services|networks)/.test(path)))
  /** Returns the image that was last sent for a service. */
  const imageOf = (key: string): string | undefined => {
    const bodies = server.requests.map(({ body }) => JSON.stringify(body ?? ''))
    const sent = bodies.findLast((text) => text.startsWith(`{"Name":"me_${key}"`))
    return /"Image":"([^"]*)"/.exec(sent ?? '')?.[1]
  }
  return { server, stack, images, builds, world, changes, imageOf }
}

const web = 'services: {web: {build: .}}'
const named = 'services: {web: {image: shop/web, build: .}}'
const built = /^localhost\/me-web:[a-f0-9]{12}$/

t.test('the builder gets the merged settings as separate arguments', async (t) => {
  const { stack, builds } = await open(t)
  const deployed = await stack('deploy', {
    'compose.yaml':
      'services:\n  Web_1: {extends: {file: lib/a.yml, service: a}}\nsecrets: {npm: {environment: TOKEN}}',
    'lib/a.yml': `services: {a: {build: {context: my app, args: ["A=it's $$1", B]}}}\n`,
    'compose.override.yaml':
      'services: {Web_1: {build: {dockerfile: ci/D, target: dev, secrets: [npm], cache_to: [x]}}}\n',
    '.env': 'B=b\nTOKEN=hidden',
  })
  t.match(deployed, { exitCode: 0, err: 'Ignoring the build options cache_to of Web_1.' })
  t.notMatch(deployed.err, 'unsupported options')
  t.strictSame(builds[0]?.words, [
    ...['docker', 'build', '--tag', 'localhost/me-web-1:local'],
    ...['--file', '/home/me/lib/my app/ci/D', '--target', 'dev'],
    ...['--build-arg', "A=it's $1", '--build-arg', 'B=b'],
    ...['--secret', 'id=npm,env=TOKEN', '/home/me/lib/my app'],
  ])
  t.equal(builds[0]?.env['TOKEN'], 'hidden')
})

t.test('a deployment builds a missing image, and builds again only with --build', async (t) => {
  const { stack, builds, world, imageOf, changes } = await open(t)
  t.match(await stack('diff --exit-code', web), { exitCode: 1, err: 'would first build' })
  t.match(await stack('deploy --no-build', web), { exitCode: 1, err: '--no-build prevents' })
  t.strictSame([builds, changes()], [[], []])
  await stack('deploy', web)
  const first = imageOf('web')
  t.match(first, built)
  t.match(changes().join(), '"Platforms":[{"Architecture":"amd64","OS":"linux"}]')
  world.source = '2'
  t.match(await stack('deploy', web), { out: 'Unchanged services', err: /Reusing .* --build/ })
  t.equal((await stack('diff --exit-code', web)).exitCode, 0)
  t.strictSame(builds, [])
  await stack('deploy --build', web)
  t.match(imageOf('web'), built)
  t.not(imageOf('web'), first)
})

t.test('the next deployment uses the result of stack build, unless it builds', async (t) => {
  const { stack, builds, world, imageOf, changes } = await open(t)
  await stack('deploy', web)
  const before = changes()
  world.source = '2'
  const { out } = await stack('build --no-cache --pull --build-arg A=1 web', web)
  t.match(builds[0]?.words.join(' '), '--pull --build-arg A=1 --no-cache')
  t.strictSame(changes(), before)
  await stack('deploy', web)
  t.strictSame([builds, `Built ${imageOf('web')}\n`], [[], out])
  await stack('build', web)
  world.source = '3'
  await stack('deploy --build', web)
  t.match(await stack('deploy', web), { out: 'Unchanged services' })
  t.match(await stack('build db', web), { exitCode: 1, err: 'has no service db to build' })
})

t.test('a failed build changes nothing, even after another build has succeeded', async (t) => {
  const { stack, world, server } = await open(t)
  world.broken = '/home/me/b'
  t.match(await stack('deploy', 'services: {a: {build: a}, b: {build: b}}'), {
    exitCode: 1,
    err: 'the build of b failed: docker exited with code 1',
  })
  t.strictSame(
    changesOf(server.requests).filter((line) => !line.startsWith('POST /skep/')),
    [],
  )
})

t.test('equal builds run once, and other services can name a built image', async (t) => {
  const { stack, builds, imageOf } = await open(t)
  await stack(
    'deploy',
    'services: {web: {build: ., image: app}, jobs: {build: .}, cron: {image: "app:latest"}, beat: {image: me-jobs}}',
  )
  t.equal(builds.length, 1)
  t.match(imageOf('web'), built)
  t.equal(imageOf('jobs'), imageOf('web')?.replace('web', 'jobs'))
  t.strictSame([imageOf('cron'), imageOf('beat')], [imageOf('web'), imageOf('jobs')])
})

t.test('a service that is the context of another is built first', async (t) => {
  const { stack, builds } = await open(t)
  const file = (other: string): string =>
    `services: {web: {build: {context: w, additional_contexts: {b: "service:base"}}}, base: {build: ${other}}}`
  await stack('build web', file('{dockerfile_inline: FROM scratch}'))
  t.match(builds, [
    { words: { 4: '--file' } },
    { words: { 5: 'b=docker-image://localhost/me-base:local' } },
  ])
  t.match(await stack('build', file('{additional_contexts: ["w=service:web"]}')), {
    exitCode: 1,
    err: /the service \w+ needs the image of/,
  })
})

t.test('an image that was pushed by hand is deployed as the last release did it', async (t) => {
  const { stack, images, builds, changes } = await open(t)
  images.set('localhost/me-web:latest', 'sha256:1')
  await stack('deploy', web)
  t.match(changes().join(), '"Image":"localhost/me-web:latest"')
  images.set('localhost/me-web:latest', 'sha256:2')
  t.match((await stack('diff', web)).out, /ContainerSpec.Labels.*"sha256:1" -> "sha256:2"/)
  images.clear()
  t.match(await stack('deploy', web), { out: 'Unchanged services' })
  t.strictSame(builds, [])
})

t.test('a named image is built only if it is in no registry', async (t) => {
  const digest = `sha256:${'a'.repeat(64)}`
  const registry = { has: true }
  const { stack, builds, imageOf } = await open(t, {
    'GET /distribution/': () =>
      registry.has ? { body: { Descriptor: { digest } } } : { status: 404, body: {} },
  })
  await stack('deploy', named)
  t.strictSame([builds, imageOf('web')], [[], `shop/web:latest@${digest}`])
  await stack('deploy --build', named)
  t.match(await stack('deploy', named), { out: 'Unchanged services' })
  t.match(imageOf('web'), built)
  await stack('deploy --pull always', named)
  t.equal(imageOf('web'), `shop/web:latest@${digest}`)
  registry.has = false
  await stack('deploy', named.replace('shop/web', 'shop/web:2'))
  t.match(imageOf('web'), built)
})

t.test("under Swarm's rules, a named image is built only with --build", async (t) => {
  const { stack, builds, imageOf } = await open(t)
  t.match(await stack('deploy --rules swarm', named), {
    exitCode: 0,
    err: /Ignoring unsupported options: build.*only --build builds it/s,
  })
  t.strictSame([builds, imageOf('web')], [[], 'shop/web:latest'])
  t.notMatch((await stack('deploy --build', named)).err, 'Ignoring')
  t.match(imageOf('web'), built)
})

t.test('pull_policy build makes every deployment build', async (t) => {
  const { stack, builds } = await open(t)
  const file = 'services: {web: {build: ., pull_policy: build}}'
  await stack('deploy', file)
  t.notMatch((await stack('deploy', file)).err, 'Ignoring')
  t.equal(builds.length, 1)
})

t.test('the first builder that works is used', async (t) => {
  const { stack, builds, world } = await open(t)
  world.probes = {}
  t.match(await stack('deploy', web), { exitCode: 1, err: 'install Docker, Podman or Buildah' })
  world.probes = { docker: 'amd64 Skep', podman: 'amd64', buildah: 'amd64' }
  await stack('build', web)
  t.match(builds[0]?.words.join(' '), /^podman build --format docker --layers /)
  await stack('build', web, { BUILDX_BUILDER: 'node' })
  t.match(builds[0]?.words.join(' '), /^docker build .* --load /)
})

t.test('an image is built for the platform of the nodes that may run it', async (t) => {
  const { stack, builds } = await open(t, {
    'GET /nodes': () => ({ body: [node('n1', 'x86_64'), node('n2', 'aarch64')] }),
    'POST /skep/paths/find': ({ body }) => {
      const ids = JSON.stringify(body).includes('node.id==n2') ? ['n2'] : ['n1', 'n2']
      const Nodes = ids.map((ID) => ({
        ID,
        Name: ID,
        Self: ID === 'n2',
        State: '',
        Paths: [],
        Pinned: [],
        Running: [],
        Allowed: [0],
        Suitable: [0],
      }))
      return { body: { CanPin: true, HasStackHomes: true, Nodes } }
    },
  })
  const deploy = async (settings: string): Promise<string> => {
    const file = `services: {web: {build: ., ${settings}}}`
    const { err } = await stack('deploy --build --rules compose', file)
    return builds[0]?.words.join(' ') ?? err
  }
  t.match(await deploy('deploy: {replicas: 2}'), 'its nodes have linux/amd64 and linux/arm64')
  t.match(await deploy('init: true'), '--platform linux/arm64', 'the home decides')
  t.match(await deploy('deploy: {placement: {constraints: [node.id==n2]}}'), 'linux/arm64')
  t.match(await deploy('platform: linux/arm/v7'), '--platform linux/arm/v7')
})

t.test('a client that may not push is refused before it builds', async (t) => {
  const { stack, builds } = await open(t, { 'GET /images/json': () => ({ status: 403, body: {} }) })
  for (const line of ['deploy', 'deploy --images a.tar']) {
    t.match(await stack(line, web), { exitCode: 1, err: 'only an access key with the role admin' })
    t.strictSame(builds, [])
  }
  t.match(await stack('build', web), { exitCode: 0, err: 'The images stay on this machine' })
})

t.test("the flags of Compose's up command work", async (t) => {
  const { stack, changes } = await open(t)
  const files = { 'a,b.yml': 'services: {web: {image: a}}', 'c.yml': 'services: {db: {image: a}}' }
  t.match(await stack('up -d -f a,b.yml --file c.yml -p shop --pull never', files), {
    out: /(Creating service shop_(web|db)\n){2}/,
  })
  t.match(changes().join(), '"skep.pull":"never"')
  t.match(await stack('up -f c.yml -p shop --remove-orphans', files), {
    out: 'Removing service shop_web',
  })
  for (const [flags, err] of [
    ['-p shop db', 'not of a service'],
    ['--build --no-build', 'conflicting options'],
    ['--pull daily', 'use always, missing or never'],
  ] as const) {
    t.match(await stack(`up -f c.yml ${flags}`, files), { out: /^$/, err }, flags)
  }
})

t.test('--service builds only the images that its services run', async (t) => {
  const { stack, builds, imageOf } = await open(t)
  const text = 'services: {web: {build: .}, worker: {image: me-web}, other: {build: other}}'
  const contexts = () => builds.map(({ words }) => words.at(-1))
  await stack('deploy --service worker', text)
  t.same([contexts(), imageOf('web')], [['/home/me'], undefined])
  t.match(await stack('deploy', text), { out: 'Unchanged services: me_worker' })
  t.same([contexts(), imageOf('web')], [['/home/me/other'], imageOf('worker')])
})
