// Tests cluster-wide registry credentials. They are verified with the registry, never returned, and
// added to pulls that are forwarded to the engine.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { formatRegistryAuth } from '../../../../core/spec/registry-login.ts'
import { learnLevel, startCluster, type TestApi } from '../api.ts'
import { startUpstream, type Upstream } from '../upstream.ts'

const honey = { username: 'bee', password: 'honey', serveraddress: 'https://Reg.example:5000/v2/' }

/**
 * Starts an engine whose registry accepts the password "honey". If `fault` is set, it returns that
 * error instead.
 */
async function start(
  t: Test,
  fault?: { readonly status: number; readonly message: string },
): Promise<{ readonly api: TestApi; readonly upstream: Upstream }> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-logins-'))
  const engineSocket = join(directory, 'engine.sock')
  const upstream = await startUpstream(engineSocket, {
    answer: (request, response) => {
      let body = ''
      request.on('data', (bytes: Buffer) => {
        body += bytes.toString()
      })
      request.on('end', () => {
        const isWrong = request.url?.endsWith('/auth') === true && !body.includes('honey')
        const refusal = isWrong ? { status: 401, message: 'unauthorized' } : fault
        response.statusCode = refusal?.status ?? 200
        response.end(JSON.stringify(refusal ?? { Status: 'Login Succeeded', IdentityToken: 'T' }))
      })
    },
  })
  const api = await startCluster({ engineSocket })
  await learnLevel(api, 2)
  t.teardown(async () => {
    await api.close()
    await upstream.close()
    rmSync(directory, { recursive: true, force: true })
  })
  return { api, upstream }
}

t.test(
  'accepted credentials are stored, listed without the password, and can be removed',
  async (t) => {
    const { api } = await start(t)
    const wrong = await api.ask('POST', '/skep/logins/create', { ...honey, password: 'wax' })
    t.match(wrong, { status: 401, body: /reg\.example:5000 rejected the credentials of bee/ })
    t.same(await api.json('GET', '/skep/logins'), [])
    const made = await api.ask('POST', '/skep/logins/create', honey)
    t.match(made, { status: 201, body: /"Registry":"reg\.example:5000"/ })
    const { body } = await api.ask('GET', '/skep/logins')
    t.match(JSON.parse(body), [{ Registry: 'reg.example:5000', Username: 'bee' }])
    t.notMatch(body, /honey|aG9uZXk/)
    t.equal((await api.ask('DELETE', '/skep/logins/reg.example%3A5000')).status, 204)
    t.equal((await api.ask('DELETE', '/skep/logins/reg.example%3A5000')).status, 404)
  },
)

t.test(
  "pulls and image lookups get the cluster's credentials unless the client sent its own",
  async (t) => {
    const { api, upstream } = await start(t)
    await api.ask('POST', '/skep/logins/create', honey)
    const sentFor = async (method: string, path: string, login?: string): Promise<string> => {
      const headers = login === undefined ? {} : { 'X-Registry-Auth': login }
      await api.ask(method, path, undefined, headers)
      const { rawHeaders = [] } = upstream.seen.at(-1) ?? {}
      const at = rawHeaders.findIndex((name) => name.toLowerCase() === 'x-registry-auth')
      const text = at < 0 ? '{}' : Buffer.from(rawHeaders[at + 1] ?? '', 'base64').toString()
      return JSON.parse(text).username ?? ''
    }
    const own = { user: 'eve', password: 'x', identityToken: '', registryToken: '' }
    const pull = '/images/create?fromImage=reg.example:5000/web&tag=1'
    t.equal(await sentFor('POST', pull), 'bee')
    t.equal(await sentFor('POST', `/v1.41${pull}`, formatRegistryAuth(undefined)), 'bee')
    t.equal(await sentFor('POST', pull, formatRegistryAuth(own)), 'eve')
    t.equal(await sentFor('GET', '/distribution/reg.example:5000/web:1/json'), 'bee')
    t.equal(await sentFor('GET', '/distribution/other.example/web:1/json'), '')
    t.equal(await sentFor('GET', '/images/json'), '')
  },
)

t.test('a pull that the engine might send to another registry gets no credentials', async (t) => {
  const { api, upstream } = await start(t)
  await api.ask('POST', '/skep/logins/create', { ...honey, serveraddress: 'docker.io' })
  const hasLogin = async (query: string, headers = {}, body = ''): Promise<boolean> => {
    await api.ask('POST', `/images/create?${query}`, body, headers)
    return /x-registry-auth/i.test(String(upstream.seen.at(-1)?.rawHeaders))
  }
  t.ok(await hasLogin('fromImage=web&tag=1'))
  t.notOk(
    await hasLogin('fromImage=other.example&tag=5000/web'),
    'the image name was split at the colon of a registry port',
  )
  const form = { 'Content-Type': 'application/x-www-form-urlencoded' }
  t.ok(await hasLogin('fromImage=web', form), 'an empty form')
  t.notOk(await hasLogin('fromImage=web', form, 'fromImage=other.example/web'), 'a form')
})

t.test('credentials are not stored if the registry is unreachable or invalid', async (t) => {
  const message =
    'Get "https://reg.example:5000/v2/": dial tcp 10.0.0.1:5000: connect: connection refused'
  const { api } = await start(t, { status: 500, message })
  const { status, body } = await api.ask('POST', '/skep/logins/create', honey)
  t.equal(status, 503)
  t.match(body, 'reg.example:5000 refuses connections: check that it is running')
  t.same(await api.json('GET', '/skep/logins'), [])
  const bad = await api.ask('POST', '/skep/logins/create', { ...honey, serveraddress: 'a b' })
  t.match(bad, { status: 400, body: /is not a valid registry/ })
  t.equal((await api.ask('POST', '/skep/logins/create', {})).status, 400)
})
