// Logins of registries for the whole cluster: GET /skep/logins, POST /skep/logins/create with the body that
// docker's client sends to /auth, DELETE /skep/logins/{registry}. What comes in never goes out again, but to
// the registry itself.

import type { IncomingMessage } from 'node:http'
import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Login } from '../../../core/object/login.ts'
import { isRegistry, noRegistry, parseImage } from '../../../core/spec/image.ts'
import { explainEngine } from '../../../core/spec/pull-faults.ts'
import {
  formatRegistryAuth,
  hasLogin,
  hubAddress,
  loginFields,
  type RegistryLogin,
  readLogin,
  registryOf,
} from '../../../core/spec/registry-login.ts'
import type { ControlApi } from '../backend.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { pathOf, splitVersion } from '../http/version.ts'
import type { EngineProxy } from '../proxy/engine.ts'
import { hasBody } from '../proxy/pass-through.ts'
import { readView } from '../read-view.ts'

/** A registry may ask a token service, and that a directory of people. */
const registryTimeoutMs = 30_000

export async function listLogins(call: ClusterRequestContext): Promise<void> {
  const logins = (await readView(call)).all('login')
  const sorted = logins.toSorted((one, other) => (one.registry < other.registry ? -1 : 1))
  sendJson(call, 200, sorted.map(formatLogin))
}

/** Everything but what proves who one is. */
function formatLogin({ registry, user, createdAtMs, updatedAtMs }: Login): unknown {
  return {
    Registry: registry,
    Username: user,
    CreatedAt: new Date(createdAtMs).toISOString(),
    UpdatedAt: new Date(updatedAtMs).toISOString(),
  }
}

/** Keeps a login that its registry takes. Throws unauthenticated for another one, and keeps what there was. */
export async function createLogin(call: ClusterRequestContext): Promise<void> {
  const { backend, engine } = call.api
  const body = await readJson(call)
  // Who is no manager says so before anybody is asked.
  backend.stale()
  const { serveraddress: address = '' } = loginFields(body)
  const login = readLogin(body)
  if (typeof address !== 'string' || login === undefined) {
    throw new CodedError('bad-request', 'a login has serveraddress, username and password')
  }
  const registry = registryOf(address)
  if (!isRegistry(registry)) throw noRegistry(registry)
  await checkLogin(engine, { registry, login, signal: call.signal })
  const auth = formatRegistryAuth(login, addressOf(registry))
  await backend.submit({ type: 'login.set', registry, user: login.user, auth })
  sendJson(call, 201, { Registry: registry, Username: login.user })
}

export async function removeLogin(call: ClusterRequestContext): Promise<void> {
  await call.api.backend.submit({ type: 'login.remove', registry: registryOf(param(call)) })
  sendNothing(call, 204)
}

/**
 * As this node's engine asks the registry. Some give it a token to keep in place of the password; that may end after
 * hours, and nobody would be there to log in again.
 */
async function checkLogin(
  engine: EngineProxy,
  asked: {
    readonly registry: string
    readonly login: RegistryLogin
    readonly signal: AbortSignal
  },
): Promise<void> {
  const { registry, login, signal } = asked
  const { user, password, identityToken } = login
  const { status, json } = await engine.json(
    { signal },
    {
      method: 'POST',
      path: '/auth',
      timeoutMs: registryTimeoutMs,
      body: {
        username: user,
        password,
        serveraddress: addressOf(registry),
        ...(identityToken === '' ? {} : { identitytoken: identityToken }),
      },
    },
  )
  if (status < 400) return
  const { message } = record(json)
  const said = typeof message === 'string' ? message : `status ${status}`
  if (status === 401 || /\b401\b|unauthorized|incorrect username/i.test(said)) {
    const text = `${registry} refuses the login of ${user || 'that token'}: check user and password`
    throw new CodedError('unauthenticated', text)
  }
  throw new CodedError('unavailable', `${explainEngine(said).text}; no login was kept`)
}

function addressOf(registry: string): string {
  return registry === 'docker.io' ? hubAddress : registry
}

/** X-Registry-Auth for an image: what a client has sent, or the cluster's; only managers know that. */
export function authFor(
  backend: Pick<ControlApi, 'stale'>,
  image: string,
  sent: string | undefined,
): string | undefined {
  if (hasLogin(sent)) return sent
  const registry = parseImage(image)?.domain.toLowerCase()
  try {
    return backend.stale().view.get('login', registry ?? '')?.auth ?? sent
  } catch (error) {
    if (error instanceof CodedError) return sent
    throw error
  }
}

/** Gives a request for the engine the cluster's login, if it is for an image and has none of its own. */
export function addLogin(backend: Pick<ControlApi, 'stale'>, request: IncomingMessage): void {
  const image = imageAskedFor(request)
  if (image === undefined) return
  const header = request.headers['x-registry-auth']
  const sent = typeof header === 'string' ? header : undefined
  const auth = authFor(backend, image, sent)
  if (auth === undefined || auth === sent) return
  // The last of a name counts, and pass-through.ts reads these.
  const { rawHeaders } = request
  const at = rawHeaders.findIndex(
    (name, index) => index % 2 === 0 && /^x-registry-auth$/i.test(name),
  )
  if (at < 0) rawHeaders.push('X-Registry-Auth', auth)
  else rawHeaders[at + 1] = auth
}

/** The image that is pulled, or looked up in its registry; undefined too where an engine may read another one. */
function imageAskedFor(request: IncomingMessage): string | undefined {
  const { method, url = '/', headers } = request
  const { rest } = splitVersion(url)
  const path = pathOf(rest)
  if (method === 'POST' && path === '/images/create') {
    const query = new URLSearchParams(rest.slice(path.length))
    // For dockerd a form goes before the query. And "reg.example" is Docker Hub's, but not with the tag "5000/web".
    const hasForm = hasBody(request) && /urlencoded/i.test(headers['content-type'] ?? '')
    if (hasForm || query.get('tag')?.includes('/') === true) return undefined
    return query.get('fromImage') ?? undefined
  }
  const [, name] = /^\/distribution\/(.+)\/json$/.exec(path) ?? []
  if (method !== 'GET' || name === undefined) return undefined
  try {
    return decodeURIComponent(name)
  } catch {
    return undefined
  }
}
