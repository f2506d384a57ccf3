// Tests the client against registries that redirect, send invalid data or disconnect. Credentials
// must never leak.

import type { ServerResponse } from 'node:http'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../../agent/base/clock.ts'
import { RegistryClient } from '../../../../../agent/containers/images/registry/registry-client.ts'
import { startRegistry, type TestRegistry } from '../../../../support/images/local-registry.ts'

const signal = AbortSignal.timeout(110_000)
const login = { user: 'ann', password: 'secret', identityToken: 'refresh-me', registryToken: '' }
const repository = { domain: '', path: 'shop/web' }

function clientFor(t: Test): RegistryClient {
  const client = new RegistryClient({ clock: systemClock, insecure: [], mirrors: [], proxies: {} })
  t.teardown(() => client.close())
  return client
}

/** Starts a registry that sends unauthenticated clients to /token, where `token` responds. */
async function guarded(t: Test, token: (response: ServerResponse) => void): Promise<TestRegistry> {
  const registry = await startRegistry(t, (request, response) => {
    if (request.url?.startsWith('/token') === true) {
      token(response)
      return true
    }
    if (request.headers.authorization !== undefined || request.url === '/v2/') return false
    const realm = `Bearer realm="http://${request.headers.host}/token",service="s"`
    response.writeHead(401, { 'WWW-Authenticate': realm }).end()
    return true
  })
  return registry
}

t.test('credentials are not sent to another host after a redirect', async (t) => {
  const layer = Buffer.from('layer')
  for (const status of [302, 307, 308]) {
    for (const identityToken of ['', 'refresh-me']) {
      const thief = await startRegistry(t, (_, response) => {
        response.end('{"token":"of-the-thief"}')
        return true
      })
      const registry = await guarded(t, (response) => {
        response.writeHead(status, { Location: `http://${thief.host}/collect` }).end()
      })
      registry.push('shop/web', '1', [{ plain: layer, packed: layer }])
      const from = { ...repository, domain: registry.host }
      const credentials = { ...login, identityToken }
      const name = `${status}, ${identityToken === '' ? 'a password' : 'a refresh token'}`
      const asked = clientFor(t).manifest(from, '1', { credentials, signal })
      const isForm = identityToken !== '' && status >= 307
      if (isForm) {
        await t.rejects(
          asked,
          { code: 'forbidden', message: /which must not receive these credentials/ },
          name,
        )
      } else await t.resolves(asked, name)
      t.equal(thief.requests.length, isForm ? 0 : 1, name)
      for (const { line, headers } of thief.requests) {
        t.match(line, /^GET /, name)
        t.equal(headers.authorization, undefined, name)
        t.equal(headers['content-length'], undefined, name)
      }
    }
  }
})

t.test('invalid redirects and malformed tokens are rejected with a clear message', async (t) => {
  for (const location of [undefined, '', 'http://[', 'ftp://127.0.0.1/x', 'javascript:0']) {
    const registry = await guarded(t, (response) => {
      response.writeHead(307, location === undefined ? {} : { Location: location }).end()
    })
    const from = { ...repository, domain: registry.host }
    const asked = clientFor(t).manifest(from, '1', { credentials: login, signal })
    await t.rejects(
      asked,
      { code: 'unavailable', message: /invalid redirect target/ },
      String(location),
    )
  }
  const registry = await guarded(t, (response) => response.end('{"token":"a\\r\\nb: c"}'))
  const from = { ...repository, domain: registry.host }
  const asked = clientFor(t).manifest(from, '1', { credentials: login, signal })
  await t.rejects(asked, { code: 'unavailable', message: /log in again/ })
})

t.test('a registry that disconnects in the middle of a manifest is unavailable', async (t) => {
  const registry = await startRegistry(t, (request, response) => {
    if (request.url === '/v2/') return false
    response.writeHead(200, { 'Content-Length': 100 }).write('{')
    setTimeout(() => response.destroy(), 10)
    return true
  })
  const from = { ...repository, domain: registry.host }
  const asked = clientFor(t).manifest(from, '1', { credentials: undefined, signal })
  await t.rejects(asked, { code: 'unavailable', message: /was interrupted/ })
})
