// A fake Docker API server on a real Unix socket. It responds from a table of routes and records
// every request.

import { mkdtemp, rm } from 'node:fs/promises'
import { createServer, type IncomingMessage } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Duplex } from 'node:stream'

/**
 * A recorded request. `path` excludes the API version, and `version` is '' if the request had none.
 */
export interface SeenRequest {
  readonly method: string
  readonly version: string
  readonly path: string
  readonly query: URLSearchParams
  readonly headers: IncomingMessage['headers']
  readonly body: unknown
}

/**
 * The response of a route. A Uint8Array body is sent unchanged, and any other body is sent as JSON.
 */
export interface Answer {
  readonly status?: number
  readonly body?: unknown
  readonly headers?: Readonly<Record<string, string>>
}

/** A request is handled by the first route whose key is a prefix of "METHOD /path". */
export type Routes = Readonly<Record<string, (request: SeenRequest) => Answer>>

export interface ApiServer {
  readonly host: string
  readonly requests: readonly SeenRequest[]
  readonly close: () => Promise<void>
}

/**
 * Starts a server that reports the given API version. `onUpgrade` receives the raw stream of an
 * upgraded request, such as exec.
 */
export async function startApiServer(
  routes: Routes,
  version = '1.50',
  onUpgrade?: (socket: Duplex) => void,
): Promise<ApiServer> {
  const directory = await mkdtemp(join(tmpdir(), 'skep-cli-'))
  const requests: SeenRequest[] = []
  const server = createServer(async (incoming, outgoing) => {
    const request = await readRequest(incoming)
    const headers = { 'api-version': version, 'content-type': 'application/json' }
    if (request.path === '/_ping') {
      outgoing.writeHead(200, headers).end()
      return
    }
    requests.push(request)
    const name = `${request.method} ${request.path}`
    const route = Object.keys(routes).find((start) => name.startsWith(start))
    const answer: Answer =
      route === undefined
        ? { status: 404, body: { message: `page not found: ${name}` } }
        : (routes[route]?.(request) ?? {})
    outgoing.writeHead(answer.status ?? 200, { ...headers, ...answer.headers })
    outgoing.end(
      answer.body instanceof Uint8Array ? answer.body : (JSON.stringify(answer.body) ?? ''),
    )
  })
  // A command may compute for a long time between two requests on the same connection.
  server.keepAliveTimeout = 0
  server.on('upgrade', async (incoming: IncomingMessage, socket: Duplex) => {
    requests.push(await readRequest(incoming))
    socket.write('HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n')
    onUpgrade?.(socket)
  })
  const path = join(directory, 'api.sock')
  await new Promise<void>((resolve) => server.listen(path, resolve))
  return {
    host: `unix://${path}`,
    requests,
    close: async () => {
      server.closeAllConnections()
      await new Promise((resolve) => server.close(resolve))
      await rm(directory, { recursive: true })
    },
  }
}

async function readRequest(incoming: IncomingMessage): Promise<SeenRequest> {
  let text = ''
  for await (const chunk of incoming) text += chunk
  const url = new URL(incoming.url ?? '/', 'http://agent')
  return {
    method: incoming.method ?? '',
    version: /^\/v(\d+\.\d+)/.exec(url.pathname)?.[1] ?? '',
    path: url.pathname.replace(/^\/v\d+\.\d+/, ''),
    query: url.searchParams,
    headers: incoming.headers,
    body:
      text === '' || incoming.headers['content-type'] === 'application/zstd'
        ? undefined
        : JSON.parse(text),
  }
}
