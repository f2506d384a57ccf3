// Tests the routes and error responses of the built-in engine through its socket.

import t from 'tap'
import { startEngine } from './engine.ts'

t.test('the engine includes its API version in every response', async (t) => {
  const { ask } = await startEngine(t)
  const ping = await ask('GET', '/_ping')
  t.match(ping, { status: 200, body: 'OK', headers: { 'api-version': '1.52' } })
  const { status, headers, body } = await ask('GET', '/v1.41/version')
  t.match({ status, headers }, { status: 200, headers: { 'api-version': '1.52' } })
  t.match(JSON.parse(body), { ApiVersion: '1.52', MinAPIVersion: '1.24' })
})

t.test('a new engine returns empty lists', async (t) => {
  const { ask } = await startEngine(t)
  for (const path of ['/containers/json?all=1', '/v1.44/images/json', '/plugins']) {
    const { status, body } = await ask('GET', path)
    t.match({ status, list: JSON.parse(body) }, { status: 200, list: { length: 0 } }, path)
  }
})

t.test('volumes can be created, inspected and removed', async (t) => {
  const { ask, volumes } = await startEngine(t)
  t.equal((await ask('POST', '/volumes/create', { Name: 'db', Labels: { a: 'b' } })).status, 201)
  const shown = await ask('GET', '/volumes/db')
  t.match(JSON.parse(shown.body), { Name: 'db', Driver: 'local', Labels: { a: 'b' } })
  t.equal((await ask('DELETE', '/volumes/db')).status, 204)
  t.equal(volumes.find('db'), undefined)
})

const filtered = (path: string, filter: string): string =>
  `/${path}?filters=${encodeURIComponent(JSON.stringify({ [filter]: ['x'] }))}`

t.test('a failed request gets the correct status and message', async (t) => {
  const { ask } = await startEngine(t)
  const rows = [
    {
      method: 'GET',
      path: '/containers/nobody/json',
      status: 404,
      message: /No such container: nobody/,
    },
    { method: 'GET', path: '/images/a/b:1/json', status: 404, message: /No such image: a\/b:1/ },
    { method: 'GET', path: '/exec/abc/json', status: 404, message: /No such exec instance: abc/ },
    { method: 'GET', path: '/volumes/nothing', status: 404, message: /nothing/ },
    { method: 'POST', path: '/volumes/create', body: '{"Name":', status: 400, message: /JSON/ },
    {
      method: 'POST',
      path: '/containers/create',
      body: { Image: 'web' },
      status: 404,
      message: /web/,
    },
    {
      method: 'GET',
      path: filtered('volumes', 'foo'),
      status: 400,
      message: "invalid filter 'foo'",
    },
    ...['volumes', 'images/json'].map((what) => ({
      method: 'GET',
      path: filtered(what, 'dangling'),
      status: 400,
      message: "invalid filter 'dangling=[x]'",
    })),
    { method: 'POST', path: '/build', status: 501, message: /building images is not supported/ },
    { method: 'GET', path: '/nowhere', status: 501, message: /GET \/nowhere is not offered/ },
  ]
  for (const { method, path, body, status, message } of rows) {
    const answer = await ask(method, path, body)
    t.match({ ...answer, body: JSON.parse(answer.body) }, { status, body: { message } }, path)
  }
})

t.test('info shows the registry settings without passwords', async (t) => {
  const engine = await startEngine(t, {
    registries: {
      insecure: ['10.0.0.0/8', 'reg:80'],
      mirrors: ['https://mirror.example/'],
      proxies: { https: 'http://ann:secret@proxy:3128', http: undefined, none: 'corp.example' },
    },
  })
  t.match(JSON.parse((await engine.ask('GET', '/info')).body), {
    RegistryConfig: {
      InsecureRegistryCIDRs: ['10.0.0.0/8', '::1/128', '127.0.0.0/8'],
      IndexConfigs: { 'reg:80': { Secure: false }, 'docker.io': { Secure: true } },
      Mirrors: ['https://mirror.example/'],
    },
    HttpProxy: '',
    HttpsProxy: 'http://...@proxy:3128',
    NoProxy: 'corp.example',
  })
})
