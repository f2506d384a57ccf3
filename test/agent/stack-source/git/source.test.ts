// Tests polls and downloads against `git http-backend`.

import { createHash, randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { type Entry, fetchCommit } from '../../../../agent/stack-source/git/fetch-commit.ts'
import { readRef } from '../../../../agent/stack-source/git/read-ref.ts'
import { authorizationOf, checkSourceUrl } from '../../../../agent/stack-source/git/source-http.ts'
import { makeRoot } from '../../../../net/secure/x509.ts'
import {
  createRepository,
  type GitServerOptions,
  startGitServer,
} from '../../../support/git-server.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { makeSite } from '../../../support/web/site-certificate.ts'

const context = {
  settings: { proxies: {} },
  clock: systemClock,
  signal: new AbortController().signal,
}

async function serve(t: Test, options: GitServerOptions = {}, ...flags: string[]) {
  const directory = scratchDirectory(t)
  const server = await startGitServer(directory, options)
  t.teardown(server.close)
  const source = { url: server.url('shop'), files: ['compose.yaml'] }
  return { ...createRepository(directory, 'shop', ...flags), directory, server, source }
}

async function filesOf(entry: Entry, path = ''): Promise<[string, unknown][]> {
  if (entry.type === 'submodule') return []
  if (entry.type !== 'directory') {
    const { read, ...rest } = entry
    return [[path.slice(1), { ...rest, bytes: await read() }]]
  }
  const inner = [...entry.list()].map(([name, each]) => filesOf(each, `${path}/${name}`))
  return (await Promise.all(inner)).flat()
}

// The last column is the number of requests for all files. A filter is useless in version 0 unless
// the server also sends single objects.
const servers = [
  [2, 'sha1', [], 2],
  [2, 'sha256', ['allowFilter'], 4],
  [0, 'sha256', [], 2],
  [0, 'sha1', ['allowFilter'], 2],
  [0, 'sha1', ['allowFilter', 'allowAnySHA1InWant'], 4],
  [0, 'sha1', ['allowFilter', 'allowReachableSHA1InWant'], 4],
] as const

for (const [version, format, settings, requestCount] of servers) {
  t.test(
    `version ${version} with ${[format, ...settings]} yields new and old commits`,
    async (t) => {
      const { commit, git, server, source, directory } = await serve(
        t,
        { version },
        `--object-format=${format}`,
      )
      for (const name of settings) git('config', `uploadpack.${name}`, 'true')
      // Similar files are sent as deltas, and those above 64 KiB need the longest copy instruction.
      const shared = randomBytes(100_000).toString('hex')
      const similar = Object.fromEntries(
        [1, 2, 3, 4].map((n) => [`sites/${n}/ü.yml`, `${shared}${n}`]),
      )
      const files = { ...similar, empty: '', binary: randomBytes(70_000), link: { link: 'empty' } }
      const older = commit(files)
      const newest = commit({ empty: 'filled' })
      t.same(await readRef(source, undefined, context), { revision: newest, name: 'main' })
      t.equal(server.requests.splice(0).length, version === 2 ? 2 : 1)
      for (const revision of [newest, older]) {
        git('checkout', revision)
        const found = Object.fromEntries(
          await filesOf(await fetchCommit(source, revision, undefined, context)),
        )
        t.equal(server.requests.splice(0).length, requestCount)
        const expected = Object.keys(files).map((path) =>
          path === 'link'
            ? [path, { type: 'link', bytes: Buffer.from('empty') }]
            : [
                path,
                { type: 'file', mode: 0o644, bytes: readFileSync(join(directory, 'shop', path)) },
              ],
        )
        t.ok(isDeepStrictEqual(found, Object.fromEntries(expected)), 'the files are those of Git')
      }
    },
  )
}

for (const version of [0, 2] as const) {
  t.test(`a ref names exactly one branch or tag in version ${version}`, async (t) => {
    const { commit, git, source } = await serve(t, { version })
    const poll = (ref?: string) => readRef({ ...source, ref }, undefined, context)
    await t.rejects(poll(), { code: 'not-found', message: /no default branch/ })
    const first = commit({ a: '1' })
    git('tag', '--annotate', '--message=Release', 'v1')
    git('tag', 'both')
    const second = commit({ a: '2' })
    git('branch', 'both')
    git('branch', 'v1-fixes')
    t.same(await poll('v1'), { revision: first, name: 'v1' }, 'an annotated tag yields its commit')
    t.match(await fetchCommit(source, first, undefined, context), { type: 'directory' })
    t.same(await poll('refs/heads/both'), { revision: second, name: 'both' })
    await t.rejects(poll('both'), { code: 'conflict', message: /--ref refs\/tags\/both/ })
    await t.rejects(poll('v'), { code: 'not-found', message: /no branch or tag "v"/ })
  })

  t.test(`a dropped commit is reported as gone in version ${version}`, async (t) => {
    const { commit, git, source } = await serve(t, { version })
    const dropped = commit({ a: '1' })
    git('commit', '--amend', '--message=Rewritten')
    git('reflog', 'expire', '--expire=now', '--all')
    git('gc', '--prune=now')
    await t.rejects(fetchCommit(source, dropped, undefined, context), { detail: { isGone: true } })
  })
}

t.test('a token for Bitbucket is sent with the user that Bitbucket requires', async (t) => {
  const url = new URL('https://bitbucket.org/a/b.git')
  t.equal(authorizationOf('s3cret', url, 'git'), `Basic ${btoa('x-token-auth:s3cret')}`)
})

t.test('a commit above the size limit is refused', async (t) => {
  const { commit, source } = await serve(t)
  const revision = commit({ large: Buffer.alloc(33 * 2 ** 20) })
  await t.rejects(fetchCommit(source, revision, undefined, context), {
    code: 'too-large',
    message: /more than 32 MiB when unpacked/,
  })
})

t.test('credentials are a password or a token, and errors never show them', async (t) => {
  const { commit, source } = await serve(t, { password: 'x-access-token:s3cret' })
  const revision = commit({})
  t.match(await readRef(source, 's3cret\n', context), { revision })
  t.match(await readRef(source, 'x-access-token:s3cret', context), { revision })
  await t.rejects(readRef(source, undefined, context), { message: /401.*--auth-secret/ })
  for (const auth of ['wrong', 'wrong\nsecond line', 'a:wrong\nb']) {
    const error = await readRef(source, auth, context).catch((error) => error)
    t.equal(error.code, 'unauthenticated')
    t.notMatch(error.message, /wrong/)
  }
})

t.test('credentials follow a redirect only within their origin', async (t) => {
  const seen: unknown[] = []
  const other = await serve(t, { intercept: ({ headers }) => seen.push(headers.authorization) < 0 })
  const targets = { '/moved': '/shop', '/away': other.source.url, '/loop': '/loop' }
  const { commit, server, source } = await serve(t, {
    password: 'me:s3cret',
    intercept: ({ url = '' }, response) => {
      const [from = '', to] = Object.entries(targets).find(([from]) => url.startsWith(from)) ?? []
      if (to !== undefined) response.writeHead(301, { Location: url.replace(from, to) }).end()
      return to !== undefined
    },
  })
  const poll = (name: string) => readRef({ ...source, url: server.url(name) }, 'me:s3cret', context)
  const [own, foreign] = [commit({ a: '1' }), other.commit({ a: '2' })]
  t.match(await poll('moved/'), { revision: own })
  t.match(await poll('away'), { revision: foreign })
  t.strictSame(seen, [undefined, undefined])
  await t.rejects(poll('loop'), { message: /redirects more than 5 times/ })
})

t.test('HTTPS needs a trusted certificate and is never left', async (t) => {
  const nowMs = Date.now()
  const root = makeRoot('Test CA')
  const { chain: cert, key } = makeSite({ root, names: ['localhost'], nowMs })
  const plain = await serve(t)
  const { commit, server, source } = await serve(t, {
    host: 'localhost',
    tls: { cert, key },
    intercept: ({ url = '' }, response) =>
      url.startsWith('/plain') &&
      Boolean(response.writeHead(302, { Location: plain.source.url }).end()),
  })
  const revision = commit({})
  const trusting = { ...context, settings: { proxies: {}, trustedRoots: root.certificate } }
  await t.rejects(readRef(source, undefined, context), { message: /certificate is not trusted/ })
  t.match(await readRef(source, undefined, trusting), { revision })
  await t.rejects(readRef({ ...source, url: server.url('plain') }, undefined, trusting), {
    message: /redirects away from HTTPS/,
  })
  t.same(plain.server.requests, [])
})

t.test('plain HTTP is accepted only for private addresses', async (t) => {
  const good = [
    'https://git.example/a',
    'http://localhost:3000/a',
    'http://192.168.1.2/a',
    'http://[fd00::1]/a',
  ]
  for (const url of good) t.equal(checkSourceUrl(url).href, url)
  const bad = [
    ['http://git.example/a', /is not encrypted/],
    ['http://203.0.113.7/a', /is not encrypted/],
    ['https://me:s3cret@git.example/a', /^(?!.*s3cret).*--auth-secret/],
    ['git@git.example:a.git', /must start with https/],
    ['file:///srv/a', /must start with https/],
  ] as const
  for (const [url, message] of bad) t.throws(() => checkSourceUrl(url), { message }, url)
})

t.test('a server that cannot be used gets a clear error', async (t) => {
  const { commit, server, source } = await serve(t, {
    intercept: ({ url = '' }, response) => {
      if (url.startsWith('/deep')) response.end('000eversion 2\n0000')
      if (url.startsWith('/page')) response.end('<html>Sign in</html>')
      if (url.startsWith('/huge')) response.end(Buffer.alloc(5 * 2 ** 20))
      if (url.startsWith('/busy')) response.writeHead(503).end()
      return response.writableEnded || url.startsWith('/silent')
    },
  })
  commit({})
  const poll = (name: string, around = context) =>
    readRef({ ...source, url: server.url(name) }, undefined, around)
  await t.rejects(poll('deep'), { message: /lacks the capability "shallow"/ })
  await t.rejects(poll('page'), { message: /is not a Git repository/ })
  await t.rejects(poll('huge'), { message: /larger than 4 MiB/ })
  await t.rejects(poll('busy'), { code: 'unavailable', message: /status 503/ })
  await t.rejects(poll('missing'), { code: 'not-found' })
  const clock = { ...systemClock, after: (_: number, run: () => void) => systemClock.after(1, run) }
  await t.rejects(poll('silent', { ...context, clock }), { message: /within 60 seconds/ })
  server.close()
  await t.rejects(poll('shop'), { code: 'unavailable', message: /^cannot reach 127/ })
})

t.test('a single file is identified by its content and polled by its ETag', async (t) => {
  let [body, etag]: [string, string | undefined] = ['one', '"a"']
  const seen: string[] = []
  const { server } = await serve(t, {
    intercept: ({ headers }, response) => {
      const status = etag !== undefined && headers['if-none-match'] === etag ? 304 : 200
      seen.push(`${status} ${headers.authorization}`)
      response.writeHead(status, etag === undefined ? {} : { ETag: etag }).end(body)
      return true
    },
  })
  const source = { url: server.url('shop.yml'), files: [] }
  const previous = await readRef(source, 'token', context)
  const revision = createHash('sha256').update('one').digest('hex')
  const poll = () => readRef(source, 'token', { ...context, previous })
  t.same(previous, { revision, etag })
  t.same(await poll(), previous)
  t.same(seen, ['200 Bearer token', '304 Bearer token'])
  etag = undefined
  t.same(await poll(), { revision })
  t.match(await filesOf(await fetchCommit(source, revision, undefined, context)), [
    ['compose.yaml', { bytes: Buffer.from('one') }],
  ])
  body = 'two'
  t.not((await poll()).revision, revision)
  await t.rejects(fetchCommit(source, revision, undefined, context), { detail: { isGone: true } })
})
