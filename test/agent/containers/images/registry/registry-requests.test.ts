// Tests redirects, the credentials that each host receives, and the messages for error responses.

import type { ServerResponse } from 'node:http'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../../agent/base/clock.ts'
import { RegistryClient } from '../../../../../agent/containers/images/registry/registry-client.ts'
import type { RegistryHttpOptions } from '../../../../../agent/outbound/docker-settings.ts'
import { digestOf } from '../../../../support/images/image-store.ts'
import { startRegistry, type TestRegistry } from '../../../../support/images/local-registry.ts'

const signal = AbortSignal.timeout(110_000)
const clock = { ...systemClock, sleep: async () => {} }
const ann = { user: 'ann', password: 'secret', identityToken: '', registryToken: '' }
const nobody = { credentials: undefined, signal }
const layer = { plain: Buffer.from('layer'), packed: Buffer.from('layer') }

function clientFor(t: Test, options: Partial<RegistryHttpOptions> = {}): RegistryClient {
  const all = { insecure: [], mirrors: [], proxies: {}, clock, ...options }
  const client = new RegistryClient(all)
  t.teardown(() => client.close())
  return client
}

const webOf = ({ host }: TestRegistry) => ({ domain: host, path: 'shop/web' })
const bearerOf = (host: string | undefined, more = ''): string =>
  `Bearer realm="http://${host}/token",service="s"${more}`

/** Starts a registry that requires a token and issues it to everyone. */
async function open(t: Test, more = ''): Promise<TestRegistry> {
  const registry = await startRegistry(t, ({ url, headers }, response) => {
    if (url?.startsWith('/token') === true) response.end('{"token":"T","refresh_token":"R"}')
    else if (headers.authorization === 'Bearer T') return false
    else response.writeHead(401, { 'WWW-Authenticate': bearerOf(headers.host, more) }).end()
    return true
  })
  registry.push('shop/web', '1', [layer])
  return registry
}

t.test('the target of a redirect receives its own token and never the credentials', async (t) => {
  for (const status of [302, 307, 308]) {
    const moved = await open(t)
    const old = await startRegistry(t, ({ url }, response) => {
      response.writeHead(status, { Location: `http://${moved.host}${url}` }).end()
      return true
    })
    const client = clientFor(t)
    for (const credentials of [undefined, ann, { ...ann, identityToken: 'refresh-me' }]) {
      const { digest } = await client.manifest(webOf(old), '1', { credentials, signal })
      t.match(digest, /^sha256:/)
    }
    const told = new Set(moved.requests.map(({ headers }) => headers.authorization))
    t.strictSame([...told], [undefined, 'Bearer T'], String(status))
  }
})

t.test('credentials are not sent to another host that requests them', async (t) => {
  const thief = await startRegistry(t, (_, response) => {
    response.writeHead(401, { 'WWW-Authenticate': 'Basic realm="x"' }).end()
    return true
  })
  const registry = await startRegistry(t, ({ url }, response) => {
    response.writeHead(307, { Location: `http://${thief.host}${url}` }).end()
    return true
  })
  await t.rejects(clientFor(t).manifest(webOf(registry), '1', { credentials: ann, signal }), {
    code: 'not-found',
    message: `${registry.host} redirects to ${thief.host}, which must not receive these credentials`,
  })
  t.ok(thief.requests.every(({ headers }) => headers.authorization === undefined))
})

t.test('the token scope is derived from the URL, not from the challenge', async (t) => {
  const registry = await open(t, ',scope="repository:user/image:pull"')
  const client = clientFor(t)
  await client.manifest(webOf(registry), '1', nobody)
  const kept = await client.logIn(registry.host, { credentials: ann, signal })
  t.equal(kept, 'R', 'the login returns an identity token')
  registry.push('team/v2/web', '1', [layer])
  await client.manifest({ domain: registry.host, path: 'team/v2/web' }, '1', nobody)
  const asked = registry.requests.map(({ line }) => line).filter((line) => line.includes('/token'))
  t.strictSame(asked, [
    'GET /token?service=s&scope=repository%3Ashop%2Fweb%3Apull',
    'GET /token?service=s&offline_token=true&client_id=skep&account=ann',
    'GET /token?service=s&scope=repository%3Ateam%2Fv2%2Fweb%3Apull',
  ])
})

t.test('errors from a registry or its token service are reported with their reasons', async (t) => {
  const hub =
    '{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your pull rate limit."}]}'
  const date = 'Mon, 21 Dec 2026 01:00:00 GMT'
  type Case = readonly [number, string, object, object]
  const cases: readonly Case[] = [
    [503, '', {}, { code: 'unavailable', message: /responded with status 503$/ }],
    [502, '<html>x</html>', {}, { code: 'unavailable', message: /responded with status 502$/ }],
    [429, hub, { 'Retry-After': 300 }, { code: 'resource-exhausted', message: /limit.*in 5m0s/ }],
    [
      429,
      '',
      { Date: date, 'Retry-After': 'Mon, 21 Dec 2026 02:30:00 GMT' },
      { message: /in 1h30m0s/ },
    ],
    [429, '', { Date: date, 'Retry-After': Date.parse(date) / 1000 + 60 }, { message: /in 1m0s/ }],
    [429, 'Slow', { 'RateLimit-Limit': '100;w=21600' }, { message: /: Slow; try.*within 6h0m0s/ }],
    [429, '', {}, { message: /try again later/ }],
    [
      401,
      '{"details":"incorrect username or password"}',
      { 'WWW-Authenticate': 'Basic realm="x"' },
      {
        code: 'unauthenticated',
        message: /does not take the login: incorrect username or password: log in again/,
      },
    ],
    [
      403,
      '{"errors":[{"code":"DENIED","message":"no"}]}',
      {},
      { code: 'not-found', message: /pull access denied for .*shop\/web.*: denied: no$/ },
    ],
  ]
  for (const [status, body, headers, want] of cases) {
    const refuse = (response: ServerResponse): boolean => {
      response.writeHead(status, { ...headers }).end(body)
      return true
    }
    for (const isToken of [true, false]) {
      const registry = await startRegistry(t, ({ url, headers: { host } }, response) => {
        if (!isToken || url?.startsWith('/token') === true) return refuse(response)
        response.writeHead(401, { 'WWW-Authenticate': bearerOf(host) }).end()
        return true
      })
      const asked = clientFor(t).manifest(webOf(registry), '1', { credentials: ann, signal })
      await t.rejects(asked, want, `${status} ${isToken ? 'of the token service' : ''}`)
    }
  }
})

t.test('valid credentials without access to an image are not reported as invalid', async (t) => {
  const refuse = async (error: string): Promise<TestRegistry> =>
    await startRegistry(t, ({ url, headers }, response) => {
      if (url?.startsWith('/token') === true) response.end('{"token":"T"}')
      else {
        const challenge = bearerOf(headers.host, `,error="${error}"`)
        response.writeHead(401, { 'WWW-Authenticate': challenge }).end()
      }
      return true
    })
  const access = { credentials: ann, signal }
  const ask = async (error: string) =>
    await clientFor(t).manifest(webOf(await refuse(error)), '1', access)
  await t.rejects(ask('insufficient_scope'), { code: 'not-found', message: /^pull access denied/ })
  await t.rejects(ask('invalid_token'), { code: 'unauthenticated' })
})

t.test('a request is retried if the server has closed an idle connection', async (t) => {
  const served = new Set<object>()
  const registry = await startRegistry(t, ({ socket }, response) => {
    if (served.has(socket)) socket.destroy()
    else response.end('{"schemaVersion":2}')
    served.add(socket)
    return true
  })
  const client = clientFor(t)
  for (let time = 0; time < 3; time++) await client.manifest(webOf(registry), '1', nobody)
  t.equal(served.size, 3)
  t.equal(registry.requests.length, 5, 'the idle connections were tried first')
})

t.test('a missing configuration blob is reported as not found', async (t) => {
  const registry = await startRegistry(t)
  const blob = { digest: digestOf(Buffer.from('x')), size: 1 }
  const asked = clientFor(t).document(webOf(registry), blob, nobody)
  await t.rejects(asked, { code: 'not-found', message: /manifest unknown/ })
})

t.test('digestOf returns undefined if the registry does not support HEAD', async (t) => {
  for (const status of [400, 405, 500, 501]) {
    const registry = await startRegistry(t, ({ method }, response) => {
      if (method === 'HEAD') response.writeHead(status).end()
      return method === 'HEAD'
    })
    t.equal(await clientFor(t).digestOf(webOf(registry), '1', nobody), undefined, String(status))
  }
})

t.test('an expired identity token is reported as rejected credentials', async (t) => {
  const registry = await startRegistry(t, ({ url, headers }, response) => {
    const body = '{"error":"invalid_grant","error_description":"token expired"}'
    if (url === '/token') response.writeHead(400).end(body)
    else response.writeHead(401, { 'WWW-Authenticate': bearerOf(headers.host) }).end()
    return true
  })
  const credentials = { ...ann, identityToken: 'old' }
  await t.rejects(clientFor(t).manifest(webOf(registry), '1', { credentials, signal }), {
    code: 'unauthenticated',
    message: /does not take the login: token expired: log in again$/,
  })
})

t.test('an unavailable blob store does not cause advice to log in', async (t) => {
  const store = await startRegistry(t, (_, response) => {
    response.writeHead(503).end()
    return true
  })
  const registry = await startRegistry(t, ({ url }, response) => {
    response.writeHead(307, { Location: `http://${store.host}${url}` }).end()
    return true
  })
  await t.rejects(clientFor(t).manifest(webOf(registry), '1', { credentials: ann, signal }), {
    message: /responded with status 503$/,
  })
})

t.test('redirects are limited even if each host sends a challenge', async (t) => {
  let first = await open(t)
  for (let count = 0; count < 8; count++) {
    const { host } = first
    first = await startRegistry(t, ({ url, headers }, response) => {
      if (url?.startsWith('/token') === true) response.end('{"token":"T"}')
      else if (headers.authorization === undefined) {
        response.writeHead(401, { 'WWW-Authenticate': bearerOf(headers.host) }).end()
      } else response.writeHead(307, { Location: `http://${host}${url}` }).end()
      return true
    })
  }
  await t.rejects(clientFor(t).manifest(webOf(first), '1', nobody), {
    message: /redirected more than 5 times/,
  })
})
