// Tests the search for a new image against a registry in the test's process.

import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { ImageFinder } from '../../../agent/image-updates/image-finder.ts'
import type { Service } from '../../../core/object/service.ts'
import { formatRegistryAuth } from '../../../core/spec/registry-login.ts'
import { withContainer } from '../../../core/spec/same-service.ts'
import { create, open, service, spec } from '../../core/machine/support/one-service.ts'
import { digestOf } from '../../support/images/image-store.ts'
import { type Intercept, startRegistry } from '../../support/images/local-registry.ts'
import { makeManifestStore } from '../../support/images/manifests.ts'

async function setUp(t: Test, policy: string, intercept?: Intercept, repository = 'shop') {
  const registry = await startRegistry(t, intercept)
  const settings = { insecure: [], mirrors: [], proxies: {}, manifests: makeManifestStore(t) }
  let finder = new ImageFinder(settings, systemClock)
  const restart = (): void => {
    finder.close()
    finder = new ImageFinder(settings, systemClock)
  }
  t.teardown(() => finder.close())
  let count = 0
  const put = (kind: string, json: object, tag?: string) => {
    const bytes = Buffer.from(JSON.stringify(json))
    const digest = digestOf(bytes)
    for (const name of [digest, tag ?? digest])
      registry.put(`/v2/${repository}/${kind}/${name}`, bytes)
    return { digest, size: bytes.length }
  }
  /** Pushes an image. Several architectures, separated by spaces, make an index. */
  const push = (
    tag: string,
    architectures: string,
    created?: string,
    Env?: readonly string[],
  ): string => {
    const manifests = architectures.split(' ').map((architecture) => {
      const platform = { os: 'linux', architecture }
      const config = put('blobs', { ...platform, created, config: { Env }, comment: `${count++}` })
      return { ...put('manifests', { schemaVersion: 2, config }, tag), platform }
    })
    const top =
      manifests.length > 1 ? put('manifests', { schemaVersion: 2, manifests }, tag) : manifests[0]
    return `${registry.host}/${repository}:${tag}@${top?.digest}`
  }
  const cluster = open()
  const running = push('1.2', 'amd64 s390x', '2026-06-01T10:00:00.123456789Z')
  const id = create(cluster, spec(running, {}, { labels: { 'skep.update': policy } }))
  const search = (more: Partial<Service> = {}) => {
    registry.requests.length = 0
    return finder.find(
      cluster.view,
      { ...service(cluster, id), ...more },
      new AbortController().signal,
    )
  }
  const find = async (more?: Partial<Service>) => (await search(more))?.image
  const lines = (): readonly string[] => registry.requests.map(({ line }) => line)
  return { registry, cluster, id, push, search, find, lines, restart }
}

function authOf(user: string): string {
  return formatRegistryAuth({ user, password: 'p', identityToken: '', registryToken: '' })
}

/** Serves the tag list in pages. The links point to another host, which the client must ignore. */
function paged(tags: () => readonly string[], size: number): Intercept {
  return (request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? '', 'http://registry')
    if (!pathname.endsWith('/tags/list')) return false
    const from = Number(searchParams.get('from'))
    const link = `<http://127.0.0.1:1/elsewhere?from=${from + size}>; rel="next"`
    if (from + size < tags().length) response.setHeader('Link', link)
    response.end(JSON.stringify({ tags: tags().slice(from, from + size) }))
    return true
  }
}

t.test('a tag without news, or with a rejected image, costs one HEAD request', async (t) => {
  const { push, find, lines } = await setUp(t, 'tag')
  t.equal(await find(), undefined)
  t.same(lines(), ['HEAD /v2/shop/manifests/1.2'])
  const next = push('1.2', 'amd64')
  t.equal(await find({ imageUpdates: { rejected: next.split('@').slice(1) } }), undefined)
  t.same(lines(), ['HEAD /v2/shop/manifests/1.2'])
  t.equal(await find(), next)
})

t.test('a registry that does not support HEAD is asked with GET', async (t) => {
  const { push, find } = await setUp(t, 'tag', ({ method }, response) => {
    if (method === 'HEAD') response.writeHead(405).end()
    return method === 'HEAD'
  })
  const next = push('1.2', 'amd64')
  t.equal(await find(), next)
})

t.test(
  'a pattern reads every page of the tag list, and keeps only the later versions',
  async (t) => {
    let tags = ['1.1', '1.2', '2.0']
    const { push, find, lines } = await setUp(
      t,
      '1.*',
      paged(() => tags, 1000),
    )
    t.equal(await find(), undefined)
    t.same(lines(), ['GET /v2/shop/tags/list?n=1000', 'HEAD /v2/shop/manifests/1.2'])
    const next = push('1.10', 'amd64')
    tags = [...Array.from({ length: 195_000 }, (_, index) => `0.${index}`), '1.10']
    t.equal(await find(), next)
    tags = Array.from({ length: 20_001 }, (_, index) => `1.3.${index}`)
    await t.rejects(find(), /exceeds the limit of 20000 matching tags/)
  },
)

t.test('a full page without a link is followed by a request for the rest', async (t) => {
  for (const [count, isPaging, pages] of [
    [1502, true, 2],
    [2000, true, 3],
    [1000, false, 2],
    [1502, false, 1],
  ] as const) {
    const all = [...Array.from({ length: count - 1 }, (_, index) => `0.${index}`), '1.3']
    const { push, find, lines } = await setUp(t, '1.*', (request, response) => {
      const { pathname, searchParams } = new URL(request.url ?? '', 'http://registry')
      if (pathname !== '/v2/shop/tags/list') return false
      const from = all.indexOf(searchParams.get('last') ?? '') + 1
      const tags = isPaging ? all.slice(from, from + Number(searchParams.get('n'))) : all
      response.end(JSON.stringify({ tags }))
      return true
    })
    const next = push('1.3', 'amd64')
    t.equal(await find(), next)
    t.equal(lines().filter((line) => line.includes('/tags/')).length, pages)
  }
})

t.test(
  'a higher tag with a much older image is reported, and does not hide a release',
  async (t) => {
    const tags = ['1.2', '20.04.1']
    const { push, find, lines } = await setUp(
      t,
      '*',
      paged(() => tags, 1000),
    )
    push('20.04.1', 'amd64', '2021-03-01T00:00:00Z')
    await t.rejects(find(), /shop:20.04.1 was built more than a year before the running image/)
    await t.rejects(find(), /more than a year/)
    t.notMatch(lines().join(), /GET \S+manifests/, 'the dates are fetched only once')
    const reverted = push('1.2', 'amd64', '2021-03-01T00:00:00Z')
    t.equal(await find(), reverted, 'the running tag may move to an old image')
    tags.push('1.3')
    for (const day of [
      '2026-07-01',
      '2025-09-01',
      '1970-01-01',
      '1980-01-01',
      '0001-01-01',
      undefined,
    ]) {
      const next = push('1.3', 'amd64', day && `${day}T00:00:00Z`)
      t.equal(await find(), next, `an image with the date ${day} is deployed`)
    }
  },
)

t.test('an image may drop a platform that no node has', async (t) => {
  const { push, find } = await setUp(t, 'tag')
  const next = push('1.2', 'amd64 arm64')
  t.equal(await find(), next)
})

t.test("the cluster's login replaces a service's expired token", async (t) => {
  for (const status of [401, 403]) {
    const { registry, cluster, push, search } = await setUp(t, 'tag', ({ headers }, response) => {
      if (headers.authorization === `Basic ${btoa('all:p')}`) return false
      response
        .writeHead(headers.authorization ? status : 401, { 'WWW-Authenticate': 'Basic realm="r"' })
        .end()
      return true
    })
    const image = push('1.2', 'amd64')
    await t.rejects(search({ registryAuth: authOf('expired') }), /log ?in/)
    cluster.submit({ type: 'login.set', registry: registry.host, user: 'all', auth: authOf('all') })
    t.same(await search({ registryAuth: authOf('expired') }), { image, isOwnLoginRefused: true })
    t.same(await search({ registryAuth: authOf('all') }), { image })
  }
})

t.test('an endless or malformed tag list is an error', async (t) => {
  const endless = await setUp(
    t,
    '1.*',
    paged(() => ['1.2'], 0),
  )
  await t.rejects(endless.find(), /or 5000 pages/)
  const { registry, find } = await setUp(t, '1.*')
  registry.put('/v2/shop/tags/list?n=1000', Buffer.from('<html>Log in to the hotel network'))
  await t.rejects(find(), /sent an invalid list of tags/)
})

t.test('an image that lacks a platform is skipped, and is fetched only once', async (t) => {
  const { push, find, lines, restart } = await setUp(t, 'tag')
  push('1.2', 'arm64')
  await t.rejects(find(), /lacks a platform of the running image \(linux\/amd64\)/)
  await t.rejects(find(), /lacks a platform/)
  t.same(lines(), ['HEAD /v2/shop/manifests/1.2'])
  restart()
  await t.rejects(find(), /lacks a platform/)
  t.same(
    lines().filter((line) => /^GET .*manifests/.test(line)),
    [],
  )
})

t.test("a service's own login takes precedence over the cluster's login", async (t) => {
  const users: string[] = []
  const { registry, cluster, find } = await setUp(t, 'tag', ({ headers }, response) => {
    const { authorization } = headers
    if (authorization === undefined)
      response.writeHead(401, { 'WWW-Authenticate': 'Basic realm="r"' }).end()
    else users.push(atob(authorization.slice('Basic '.length)))
    return authorization === undefined
  })
  await t.rejects(find(), /pull access denied/)
  cluster.submit({ type: 'login.set', registry: registry.host, user: 'all', auth: authOf('all') })
  await find()
  await find({ registryAuth: authOf('own') })
  t.same(users, ['all:p', 'own:p'])
})

t.test("a database's files never get another major version", async (t) => {
  const mounts = [{ type: 'volume', source: 'data', target: '/var/lib/postgresql/data' }] as const
  const follow = async (policy: string, tag: string) => {
    const site = await setUp(
      t,
      policy,
      paged(() => ['17.1', '17.2', '18.0'], 10),
      'postgres',
    )
    const push = (name: string, version: string): string =>
      site.push(name, 'amd64', undefined, version ? [`PG_VERSION=${version}`] : [])
    const bare = withContainer(service(site.cluster, site.id).spec, { image: push(tag, '17.1') })
    return {
      push,
      find: () => site.find({ spec: withContainer(bare, { mounts }) }),
      findWithoutData: () => site.find({ spec: bare }),
    }
  }
  const latest = await follow('tag', 'latest')
  t.equal(latest.push('latest', '17.2'), await latest.find())
  const major = latest.push('latest', '18.0')
  await t.rejects(latest.find(), {
    message: /:latest is PostgreSQL 18, but the data belongs to version 17; to upgrade/,
    detail: { isHeld: true },
  })
  t.equal(await latest.findWithoutData(), major)
  latest.push('latest', '')
  await t.rejects(latest.find(), /may be another major version/)
  const any = await follow('*', '17.1')
  any.push('18.0', '')
  t.equal(any.push('17.2', ''), await any.find(), 'a pattern takes the highest tag of its version')
})
