// A registry in this process, on loopback: as good or as bad as a test wants it. It has what was put
// into it, and each answer may be changed on its way out.

import {
  createServer,
  type IncomingMessage,
  type RequestListener,
  type ServerResponse,
} from 'node:http'
import { createServer as createSecureServer, type ServerOptions } from 'node:https'
import type { AddressInfo } from 'node:net'
import type { Test } from 'tap'
import { configOf, digestOf } from './image-store.ts'

export interface TestRegistry {
  /** "127.0.0.1:PORT" */
  readonly host: string
  /** Each request as "GET /v2/...", with what it said of itself. */
  readonly requests: { readonly line: string; readonly headers: IncomingMessage['headers'] }[]
  /** Puts an image with these packed layers there, built for this machine or another; returns its manifest's digest. */
  readonly push: (
    name: string,
    tag: string,
    layers: readonly PushedLayer[],
    architecture?: string,
  ) => string
  readonly put: (path: string, body: Uint8Array, type?: string) => void
}

export interface PushedLayer {
  /** The archive as it is. */
  readonly plain: Uint8Array
  /** As it travels. */
  readonly packed: Uint8Array
}

/** Answers instead of the registry; returns false to leave it to the registry. */
export type Intercept = (request: IncomingMessage, response: ServerResponse) => boolean

export async function startRegistry(
  test: Pick<Test, 'teardown'>,
  intercept: Intercept = () => false,
  tls?: ServerOptions,
): Promise<TestRegistry> {
  const files = new Map<string, { readonly body: Uint8Array; readonly type: string }>()
  const requests: TestRegistry['requests'] = []
  const answer: RequestListener = (request, response) => {
    const path = request.url ?? ''
    requests.push({ line: `${request.method} ${path}`, headers: request.headers })
    if (intercept(request, response)) return
    const file = files.get(path)
    if (path === '/v2/') response.end('{}')
    else if (file === undefined) {
      response.writeHead(404, { 'Content-Type': 'application/json' })
      response.end('{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}')
    } else {
      const from = Number(/^bytes=(\d+)-$/.exec(request.headers.range ?? '')?.[1] ?? 0)
      const digest = path.includes('/manifests/') && {
        'Docker-Content-Digest': digestOf(file.body),
      }
      const body = file.body.subarray(from)
      // Engines from 23 on want the length in the answer to HEAD, too.
      const headers = { 'Content-Type': file.type, 'Content-Length': body.length, ...digest }
      response.writeHead(from > 0 ? 206 : 200, headers)
      response.end(body)
    }
  }
  const server = tls === undefined ? createServer(answer) : createSecureServer(tls, answer)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  test.teardown(() => {
    server.close()
    server.closeAllConnections()
  })
  const put: TestRegistry['put'] = (path, body, type = 'application/octet-stream') => {
    files.set(path, { body, type })
  }
  return {
    host: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    requests,
    put,
    push: (name, tag, layers, architecture) => {
      const { manifest, blobs } = imageOf(layers, architecture)
      for (const bytes of blobs) put(`/v2/${name}/blobs/${digestOf(bytes)}`, bytes)
      for (const key of [tag, digestOf(manifest)]) {
        put(`/v2/${name}/manifests/${key}`, manifest, manifestType)
      }
      return digestOf(manifest)
    },
  }
}

const manifestType = 'application/vnd.oci.image.manifest.v1+json'

function imageOf(
  layers: readonly PushedLayer[],
  architecture?: string,
): {
  readonly manifest: Buffer
  readonly blobs: readonly Uint8Array[]
} {
  const config = configOf(
    layers.map(({ plain }) => plain),
    {},
    architecture,
  )
  const blob = (bytes: Uint8Array) => ({ digest: digestOf(bytes), size: bytes.length })
  const manifest = {
    schemaVersion: 2,
    mediaType: manifestType,
    config: { mediaType: 'application/vnd.oci.image.config.v1+json', ...blob(config) },
    layers: layers.map(({ packed }) => ({
      mediaType: 'application/vnd.oci.image.layer.v1.tar+gzip',
      ...blob(packed),
    })),
  }
  const blobs = [config, ...layers.map(({ packed }) => packed)]
  return { manifest: Buffer.from(JSON.stringify(manifest)), blobs }
}

/** Puts an image into a real registry. */
export async function pushImage(
  to: {
    readonly host: string
    readonly name: string
    readonly tag: string
    readonly headers: Readonly<Record<string, string>>
  },
  layers: readonly PushedLayer[],
): Promise<void> {
  const { host, name, tag, headers } = to
  const root = `http://${host}/v2/${name}`
  const { manifest, blobs } = imageOf(layers)
  const send = async (
    url: string,
    method: string,
    body?: Uint8Array,
    type = '',
  ): Promise<Response> => {
    const sent = { ...headers, ...(type === '' ? {} : { 'Content-Type': type }) }
    const answer = await fetch(url, {
      method,
      headers: sent,
      ...(body ? { body: Buffer.from(body) } : {}),
    })
    if (!answer.ok) throw new Error(`${method} ${url}: ${answer.status} ${await answer.text()}`)
    return answer
  }
  for (const bytes of blobs) {
    const place = (await send(`${root}/blobs/uploads/`, 'POST')).headers.get('location') ?? ''
    const url = new URL(place, root)
    url.searchParams.set('digest', digestOf(bytes))
    await send(url.href, 'PUT', bytes, 'application/octet-stream')
  }
  await send(`${root}/manifests/${tag}`, 'PUT', manifest, manifestType)
}
