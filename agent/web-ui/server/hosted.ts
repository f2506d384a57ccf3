// The server of the web UI at its permanent address. A user logs in with an access key
// and gets a cookie. The cookie reaches the routes of routes.ts with the role of that key.

import { hostname } from 'node:os'
import type { Duplex } from 'node:stream'
import { clientNetworkOf } from '../../../core/base/address.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Clock } from '../../base/clock.ts'
import type { CliIo } from '../../cli/cli-io.ts'
import { loginHeader, notLoggedIn } from '../browser/protocol.ts'
import { openAgentConnection } from './agent-connection.ts'
import { limitLogins } from './login-limit.ts'
import { pageRoutes } from './routes.ts'
import {
  type Admission,
  type PageCall,
  type PageRoute,
  type PageSite,
  type Refusal,
  servePageConnections,
} from './server.ts'

/** An access key or the token of a session, and the address of the client that has sent it. */
interface Claim {
  readonly secret: string
  readonly address: string
}

export interface HostedOptions extends Pick<PageSite, 'files' | 'onBug'> {
  readonly io: CliIo
  readonly clock: Clock
  /** Each function throws `unauthenticated` for an invalid claim. */
  readonly agent: {
    /** Returns the token of a new session. */
    readonly logIn: (claim: Claim) => Promise<string>
    readonly checkSession: (claim: Claim) => Promise<void>
    readonly openApi: (claim: Claim) => Promise<Duplex>
  }
}

/** The prefix makes browsers refuse such a cookie from a sibling domain or over plain HTTP. */
const cookieName = '__Host-skep'
const cookiePattern = new RegExp(`(?:^|;\\s*)${cookieName}=([\\w.-]{1,200})(?:;|$)`)
const sessionCheckMs = 1_000
const headers = { [loginHeader]: 'key', 'Strict-Transport-Security': 'max-age=2592000' }
/** Each request has its own connection. One address cannot use up the places of the others. */
const connectionsMax = { all: 512, ofClient: 64 }

/** Returns the function that serves a connection from the proxy. It throws `resource-exhausted`. */
export function createHostedServer(
  options: HostedOptions,
): (connection: Duplex, address: string) => void {
  const { files, clock, agent, onBug } = options
  const addresses = new Map<Duplex, string>()
  const addressOf = (connection: Duplex): string => addresses.get(connection) ?? ''
  const attempt = limitLogins(clock)
  const login: PageRoute<'login'> = async ({ key: secret }, call) => {
    const address = addressOf(call.socket)
    const token = await attempt(address, () => agent.logIn({ secret, address }))
    setCookie(call, token, limits.uiSessionMs)
  }
  const enterSession = createSessions(options)
  const serve = servePageConnections({
    files,
    screen,
    headers,
    onBug,
    bugRemedy: '"agent status" shows the error',
    openRoutes: { login, logout: async (_, call) => setCookie(call, '', 0) },
    enter: async ({ headers, socket }) => {
      const secret = cookiePattern.exec(headers.cookie ?? '')?.[1]
      if (secret === undefined) throw new CodedError('unauthenticated', notLoggedIn)
      return enterSession({ secret, address: addressOf(socket) })
    },
  })
  return (connection, address) => {
    const client = clientNetworkOf(address)
    const own = [...addresses.values()].filter((each) => clientNetworkOf(each) === client)
    if (addresses.size >= connectionsMax.all || own.length >= connectionsMax.ofClient)
      throw new CodedError('resource-exhausted', 'the web UI has too many connections')
    addresses.set(connection, address)
    serve(connection.on('close', () => addresses.delete(connection)))
  }
}

/**
 * Rejects requests that another origin has caused. SameSite is not enough, because it counts the
 * cluster's other domains as the same site. The proxy has checked Host and set X-Forwarded-Proto.
 */
function screen(
  { method, headers }: Parameters<PageSite['screen']>[0],
  isFile: boolean,
): Refusal | undefined {
  const own = `https://${headers.host?.toLowerCase().replace(/:443$/, '')}`
  // The proxy does not redirect while the domain has a temporary certificate.
  if (headers['x-forwarded-proto'] !== 'https')
    return {
      status: 302,
      message: 'the web UI requires HTTPS',
      location: `${own.replace(/:80$/, '')}/`,
    }
  const { origin = method === 'GET' ? own : '', 'sec-fetch-site': site = 'none' } = headers
  if (isFile || (origin === own && ['same-origin', 'none'].includes(`${site}`))) return undefined
  return { status: 403, message: `the web UI accepts requests only from its own page at ${own}` }
}

function setCookie(call: PageCall, token: string, lifeMs: number): void {
  const attributes = `Max-Age=${lifeMs / 1000}; Path=/; Secure; HttpOnly; SameSite=Strict`
  call.setHeader('Set-Cookie', `${cookieName}=${token}; ${attributes}`)
  call.sendJson({})
}

/**
 * Returns the function that admits a request. The concurrent requests of a session share its routes,
 * and with them its limits. They are all cut off when the session ends.
 */
function createSessions({ io, clock, agent }: HostedOptions): (claim: Claim) => Promise<Admission> {
  const active = new Map<string, () => Admission>()
  const activate = (name: string, claim: Claim): (() => Admission) => {
    const target = { type: 'stream', open: () => agent.openApi(claim) } as const
    const line = openAgentConnection({ host: hostname(), target })
    const onSeen = () => (): void => undefined
    const routes = pageRoutes({ io, clock, line, machine: hostname(), canRun: true, onSeen })
    const ended = new AbortController()
    let requestCount = 0
    const check = async (): Promise<void> => {
      await agent.checkSession(claim).catch((error: unknown) => {
        if (hasCode(error, 'unauthenticated')) ended.abort()
      })
      if (requestCount > 0) clock.after(sessionCheckMs, check)
    }
    clock.after(sessionCheckMs, check)
    const leave = (): void => {
      if (--requestCount > 0) return
      active.delete(name)
      void line.close()
    }
    return () => {
      requestCount++
      return { routes, signal: ended.signal, leave }
    }
  }
  return async (claim) => {
    await agent.checkSession(claim)
    const name = `${claim.secret} ${claim.address}`
    const admit = active.get(name) ?? activate(name, claim)
    active.set(name, admit)
    return admit()
  }
}
