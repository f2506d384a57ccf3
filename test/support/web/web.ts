// Runs the web proxy behind a real ingress on loopback. This file also provides host tables, Node
// servers that act as tasks, and clients that send HTTP or raw bytes.

import { once } from 'node:events'
import {
  type Agent,
  createServer as createHttpServer,
  request as httpRequest,
  type IncomingHttpHeaders,
  type RequestListener,
} from 'node:http'
import { request as httpsRequest } from 'node:https'
import {
  type AddressInfo,
  connect,
  createServer,
  type ListenOptions,
  type Server,
  type Socket,
} from 'node:net'
import type { Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import type {
  HostSite,
  HostTable,
  HostUpstream,
  IngressBackend,
  SiteCertificate,
  SiteRoute,
} from '../../../core/dispatch/host-table.ts'
import { defaultIngressPolicy, type IngressPolicy } from '../../../core/object/ingress-policy.ts'
import { createIngress, type Ingress } from '../../../net/balance/ingress.ts'
import type { MeshDialer } from '../../../net/balance/mesh/mesh.ts'
import type { IngressLimits } from '../../../net/balance/published-port.ts'
import type { HostsOptions } from '../../../net/balance/web/hosts.ts'
import type { AskOutside } from '../../../net/balance/web/outside-calls.ts'
import { makeRoot } from '../../../net/secure/x509.ts'
import { openWebProxy } from '../../../net/web/web-server.ts'
import { waitFor } from '../wait.ts'
import { makeSite } from './site-certificate.ts'

export const testRoot = makeRoot('Test root')

export interface Web {
  readonly ingress: Ingress
  readonly ports: { readonly http: number; readonly https: number }
  /** Applies the host table, and resolves when the ports are listening. */
  readonly serve: (table: HostTable) => Promise<void>
  readonly ask: (url: string, options?: AskOptions) => Promise<Answer>
}

export interface AskOptions {
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: string | Buffer
  readonly agent?: Agent
  /** The client's address. */
  readonly from?: string
  /** The TLS server name (SNI), if it differs from the URL's host. */
  readonly servername?: string
}

export interface Answer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly text: string
}

/** A mesh dialer for tests in which all tasks are on this node. */
export const noMesh: MeshDialer = {
  connect: () => Promise.reject(new Error('there is one node')),
  datagrams: () => {
    throw new Error('there is one node')
  },
}

/**
 * Opens the ingress. An error in the web proxy's log fails the test, unless its event name is
 * `expected`.
 */
export async function openWeb(
  t: Test,
  options: {
    readonly limits?: Partial<IngressLimits>
    readonly mesh?: MeshDialer
    readonly log?: Log
    readonly expected?: string
    readonly onAccess?: HostsOptions['onAccess']
    readonly askOutside?: AskOutside
  } = {},
): Promise<Web> {
  const { limits = {}, mesh = noMesh, expected, askOutside } = options
  const [http = 0, https = 0] = await freePorts(2)
  const ports = { http, https }
  const ingress = createIngress({
    clock: systemClock,
    mesh,
    limits,
    hostPorts: ports,
    openWeb: openWebProxy,
    onAccess: (batch) => options.onAccess?.(batch),
    ...(askOutside && { askOutside }),
    log: (...record) => {
      const [level, event, fields] = record
      options.log?.(...record)
      if (level === 'error' && event !== expected) t.fail(`${event} ${JSON.stringify(fields)}`)
    },
  })
  t.teardown(() => ingress.close())
  return {
    ingress,
    ports,
    serve: async (table) => {
      ingress.setHosts(table)
      await until('the ports listen', () =>
        ingress.status().every((row) => row.state === 'listening'),
      )
    },
    ask: (url, more = {}) => ask(ports, url, more),
  }
}

export async function until(what: string, isSo: () => boolean | Promise<boolean>): Promise<void> {
  await waitFor({ what, timeoutMs: 60_000, everyMs: 10 }, isSo)
}

/**
 * Reserves ports for this process. They are below the range from which the kernel assigns ports, so
 * no other socket can take one by chance before the test binds it. An abstract Unix socket for each
 * port keeps other tests from choosing the same port.
 */
export async function freePorts(count: number): Promise<readonly number[]> {
  const ports: number[] = []
  while (ports.length < count) {
    const port = nextPort++
    if (port > portMax) throw new Error(`no free port up to ${portMax}`)
    const lock = await tryListen({ path: `\0skep-test-port-${port}` })
    if (lock === undefined) continue
    lock.unref()
    const probe = await tryListen({ port, host: '::' })
    if (probe === undefined) continue
    await once(probe.close(), 'close')
    ports.push(port)
  }
  return ports
}

export async function freePort(): Promise<number> {
  const [port = 0] = await freePorts(1)
  return port
}

let nextPort = 20_000
const portMax = 29_999

/** Returns undefined if the address is in use. */
async function tryListen(address: ListenOptions): Promise<Server | undefined> {
  const server = createServer().listen(address)
  try {
    await once(server, 'listening')
    return server
  } catch (error) {
    if (codeOf(error) !== 'EADDRINUSE') throw error
    return undefined
  }
}

export function certificateOf(...names: readonly string[]): SiteCertificate {
  return { ...makeSite({ root: testRoot, names, nowMs: Date.now() }), isStandIn: false }
}

/**
 * Returns a site that has a certificate and is also served on port 80. By default, all paths go to
 * the upstream "shop".
 */
export function site(name: string, ...routes: readonly Partial<SiteRoute>[]): HostSite {
  const usual = {
    path: '/',
    http: 'serve',
    isStripped: false,
    protocol: 'http',
    upstream: 'shop',
  } as const
  const all = (routes.length === 0 ? [{}] : routes).map((route) => ({ ...usual, ...route }))
  return { name, routes: all, certificate: certificateOf(name), isOrdered: false }
}

export function upstream(
  key: string,
  backends: readonly IngressBackend[],
  policy: Partial<IngressPolicy> = {},
): HostUpstream {
  return { key, serviceName: key, policy: { ...defaultIngressPolicy, ...policy }, backends }
}

/** Returns a host table that routes shop.test to these tasks. */
export function shop(
  backends: readonly IngressBackend[],
  policy: Partial<IngressPolicy> = {},
): HostTable {
  return { sites: [site('shop.test')], upstreams: [upstream('shop', backends, policy)] }
}

/** Runs the server on loopback as a task with this name, until the test finishes. */
export async function asTask(t: Test, name: string, server: Server): Promise<IngressBackend> {
  const sockets = new Set<Socket>()
  server.on('connection', (socket) => sockets.add(socket.on('error', () => undefined)))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => {
    server.close()
    for (const socket of sockets) socket.destroy()
  })
  const { port } = server.address() as AddressInfo
  return { taskId: asId<TaskId>(name), address: '127.0.0.1', port }
}

export function httpTask(
  t: Test,
  name: string,
  listener: RequestListener,
): Promise<IngressBackend> {
  return asTask(t, name, createHttpServer({ maxHeaderSize: 128 * 1024 }, listener))
}

/** The JSON response of `echoTask`. */
export interface Echo {
  readonly task: string
  readonly method: string
  readonly url: string
  readonly headers: IncomingHttpHeaders
  readonly trailers: IncomingHttpHeaders
  readonly body: string
  /** The source port of the connection on which the request arrived. */
  readonly port: number
}

export function echoTask(t: Test, name: string, seen: Echo[] = []): Promise<IngressBackend> {
  return httpTask(t, name, (request, response) => {
    const pieces: Buffer[] = []
    request.on('data', (piece) => pieces.push(piece))
    request.on('end', () => {
      const { method = '', url = '', headers, trailers, socket } = request
      const body = Buffer.concat(pieces).toString('latin1')
      const echo = {
        task: name,
        method,
        url,
        headers,
        trailers,
        body,
        port: socket.remotePort ?? 0,
      }
      seen.push(echo)
      response.end(JSON.stringify(echo))
    })
  })
}

export function echoOf({ text }: Answer): Echo {
  return JSON.parse(text)
}

/** A client that sends raw bytes and records everything that it receives. */
export class RawClient {
  text = ''
  hasEnded = false
  isBroken = false
  readonly socket: Socket

  constructor(t: Test, port: number, from = '127.0.0.1') {
    this.socket = connect({ host: '127.0.0.1', port, localAddress: from, noDelay: true })
    this.socket.on('data', (bytes: Buffer) => {
      this.text += bytes.toString('latin1')
    })
    this.socket.on('error', () => {
      this.isBroken = true
    })
    this.socket.on('close', () => {
      this.hasEnded = true
    })
    t.teardown(() => this.socket.destroy())
  }

  /** The status codes of all responses so far. */
  get statuses(): readonly number[] {
    return [...this.text.matchAll(/HTTP\/1\.1 (\d{3})/g)].map(([, status]) => Number(status))
  }

  send(text: string): this {
    this.socket.write(text, 'latin1')
    return this
  }

  async hear(pattern: RegExp): Promise<this> {
    await until(`${pattern} comes`, () => pattern.test(this.text))
    return this
  }

  async ended(): Promise<this> {
    await until('the connection ends', () => this.hasEnded)
    return this
  }
}

/** Sends a request without normalizing the URL's path. */
function ask(ports: Web['ports'], url: string, options: AskOptions): Promise<Answer> {
  const [, scheme, name = '', path = '/'] = /^(https?):\/\/([^/]+)(\/.*)?$/.exec(url) ?? []
  const isSecure = scheme === 'https'
  const { method = 'GET', body, agent = false, from = '127.0.0.1', servername = name } = options
  return new Promise((resolve, reject) => {
    const plan = {
      host: '127.0.0.1',
      port: isSecure ? ports.https : ports.http,
      localAddress: from,
      method,
      path,
      agent,
      headers: { host: name, ...options.headers },
      servername,
      ca: testRoot.certificate,
    }
    const request = (isSecure ? httpsRequest : httpRequest)(plan, (response) => {
      const pieces: Buffer[] = []
      response.on('data', (piece) => pieces.push(piece)).on('error', reject)
      response.on('end', () => {
        const text = Buffer.concat(pieces).toString('latin1')
        resolve({ status: response.statusCode ?? 0, headers: response.headers, text })
      })
    })
    request.on('error', reject).end(body)
  })
}
