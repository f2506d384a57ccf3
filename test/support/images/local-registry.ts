// Runs a registry in the test's process, on loopback. It serves the content that the test adds, and
// the test can replace any response to simulate a faulty registry.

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
  /** The registry's address, as "127.0.0.1:PORT". */
  readonly host: string
  /** The requests received so far, each with a line such as "GET /v2/..." and its headers. */
  readonly requests: { readonly line: string; readonly headers: IncomingMessage['headers'] }[]
  /**
   * Adds an image with these layers for the given architecture, and returns the digest of its
   * manifest.
   */
  readonly push: (
    name: string,
    tag: string,
    layers: readonly PushedLayer[],
    architecture?: string,
  ) => string
  /** Adds an index of manifests by their architectures, and returns its digest. */
  readonly pushIndex: (name: string, tag: string, digests: Record<string, string>) => string
  readonly put: (path: string, body: Uint8Array, type?: string) => void
}

export interface PushedLayer {
  /** The uncompressed archive. */
  readonly plain: Uint8Array
  /** The compressed archive, as it is sent over the network. */
  readonly packed: Uint8Array
}

/**
 * Handles a request instead of the registry. Returns false to let the registry handle the request.
 */
export type Intercept = (request: IncomingMessage, response: ServerResponse) => boolean

export async function startRegistry(
  test: Pick<Test, 'teardown'>,
  intercept: Intercept = () => false,
  tls?: ServerOptions,
  address = { host: '127.0.0.1', port: 0 },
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
      // Docker 23 and later also require Content-Length in the response to HEAD.
      const headers = { 'Content-Type': file.type, 'Content-Length': body.length, ...digest }
      response.writeHead(from > 0 ? 206 : 200, headers)
      response.end(body)
    }
  }
  const server = tls === undefined ? createServer(answer) : createSecureServer(tls, answer)
  await new Promise<void>((resolve) => server.listen(address, resolve))
  test.teardown(() => {
    server.close()
    server.closeAllConnections()
  })
  const put: TestRegistry['put'] = (path, body, type = 'application/octet-stream') => {
    files.set(path, { body, type })
  }
  return {
    host: `${address.host}:${(server.address() as AddressInfo).port}`,
    requests,
    put,
    pushIndex: (name, tag, digests) => {
      const manifests = Object.entries(digests).map(([architecture, digest]) => ({
        mediaType: manifestType,
        digest,
        size: files.get(`/v2/${name}/manifests/${digest}`)?.body.length,
        platform: { architecture, os: 'linux' },
      }))
      const index = Buffer.from(
        JSON.stringify({ schemaVersion: 2, mediaType: indexType, manifests }),
      )
      for (const key of [tag, digestOf(index)])
        put(`/v2/${name}/manifests/${key}`, index, indexType)
      return digestOf(index)
    },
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

const indexType = 'application/vnd.oci.image.index.v1+json'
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

/** Pushes an image to a real registry. */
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
