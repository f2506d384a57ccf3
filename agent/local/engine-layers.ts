// Gets only some layers of an image from Docker. `docker save` rebuilds every layer before it sends
// the first byte, but `docker push` skips the layers that a registry already has. This file
// therefore serves the upload routes of a registry (OCI Distribution Specification, "Pushing") on
// the loopback interface, and has the engine push the image there under a temporary name.
//
// The engine asks for a layer by the digest of its compressed form, which says nothing about the
// layer's place in the image. In the first push, the registry claims to have every layer, so that it
// receives only the layers that the engine has never pushed or pulled. The manifest then shows which
// digest stands for which layer. If a needed layer was among the claimed ones, a second push gets it.
//
// Other users of the machine can connect to the port. They can read nothing, and everything that
// is used is checked against the image's digests, so they cannot change the image either.

import type { IncomingMessage, ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { Readable } from 'node:stream'
import { AssertionError } from '../../core/base/assert.ts'
import { list, parseJson, record, text } from '../../core/base/loose-json.ts'
import { readBytes, readPrefix } from '../../net/base/streams.ts'
import { createHttpListener } from '../api/http/http-listener.ts'
import { systemClock } from '../base/clock.ts'
import { digestOf, digestStream } from '../base/sha256.ts'
import { ApiClient } from '../cli/api.ts'
import type { ArchivedLayer, EngineImage, OpenedImages, WantedLayers } from '../cli/cli-io.ts'
import { readProgress } from '../cli/images/images.ts'
import { type UnnamedFile, withSpaceCheck } from '../containers/images/spool.ts'
import { unpacked } from '../containers/images/unpacked.ts'
import { openTemporary } from './temporary-file.ts'

/**
 * The port is fixed, because the engine remembers the digests of small layers only for the registry
 * that received them. The port also keeps two pushes from using the temporary name together.
 */
const address = { host: '127.0.0.1', port: 23_770 }
const repository = `${address.host}:${address.port}/skep-push`
const probeTimeoutMs = 5_000
const manifestBytesMax = 4 * 1024 * 1024

/**
 * Returns the image, in which only the needed layers have content. Returns undefined if the engine
 * cannot deliver them in this way, for example because it runs in a virtual machine.
 */
export function fetchLayers(image: WantedLayers): Promise<OpenedImages | undefined> {
  return receive(image, new LayerReceiver(image, { isDiscarding: false }))
}

/**
 * Has the engine compress the layers that it has never pushed or pulled, and discards the data. The
 * engine remembers each finished layer, so that `fetchLayers` does not have to wait for it later.
 */
export async function prepareLayers(image: EngineImage, signal: AbortSignal): Promise<void> {
  const wanted = { ...image, needless: new Set(image.diffIds), onCompress: () => undefined }
  const registry = new LayerReceiver(wanted, { isDiscarding: true })
  signal.addEventListener('abort', () => registry.failure.abort(), { once: true })
  if (!signal.aborted) await receive(wanted, registry)
}

async function receive(
  image: WantedLayers,
  registry: LayerReceiver,
): Promise<OpenedImages | undefined> {
  // Removing the temporary name would delete an image that has no other name.
  if (image.tags.every((tag) => tag.startsWith(`${repository}:`))) return undefined
  const engine = new ApiClient(image.host)
  const listener = createHttpListener({
    settings: { requestTimeout: 0 },
    answer: (request, response) => registry.answer(request, response),
    upgrade: async (_request, { socket }) => void socket.destroy(),
    log: () => undefined,
  })
  let opened: OpenedImages | undefined
  try {
    await listener.listen(address)
    if (await isReachable(engine, registry)) await pushTo(registry, engine, image)
    opened = await registry.opened()
  } catch (error) {
    // The caller falls back to `docker save`, which reports any lasting problem.
    if (error instanceof AssertionError) throw error
  } finally {
    engine.close()
    await listener.close(0)
  }
  if (opened === undefined) registry.close()
  return opened
}

/**
 * Reports whether the engine reaches this registry. An engine in another network namespace would
 * retry a push for a minute, or send the image to another program that listens on the port there.
 */
async function isReachable(engine: ApiClient, registry: LayerReceiver): Promise<boolean> {
  const signal = AbortSignal.any([AbortSignal.timeout(probeTimeoutMs), registry.failure.signal])
  await engine
    .get(`/distribution/${repository}:${registry.probeTag}/json`, { signal })
    .catch(() => undefined)
  return registry.isProbed
}

async function pushTo(
  registry: LayerReceiver,
  engine: ApiClient,
  { id, onCompress }: WantedLayers,
): Promise<void> {
  await engine.post(`/images/${id}/tag`, { query: { repo: repository, tag: 'latest' } })
  try {
    for (let round = 0; round < 2 && registry.uploads() === undefined; round++) {
      const { body } = await engine.stream('POST', `/images/${repository}/push`, {
        query: { tag: 'latest' },
        // The engine requires this header. Its value is "{}" in base64.
        headers: { 'x-registry-auth': 'e30=' },
        signal: registry.failure.signal,
      })
      for await (const line of readProgress(body)) {
        if (line.status === 'Pushing') onCompress(line.id ?? '')
      }
    }
  } finally {
    await engine.delete(`/images/${repository}:latest`, { query: { noprune: '1' } })
  }
}

/** The registry for one image. */
class LayerReceiver {
  readonly probeTag: string = Buffer.from(systemClock.randomBytes(16)).toString('hex')
  /** Ends the push. It aborts if an upload fails, which the engine would retry for a minute. */
  readonly failure: AbortController = new AbortController()
  isProbed = false
  readonly #image: WantedLayers
  readonly #isDiscarding: boolean
  /** The files of the uploads. An upload's ID is its index. */
  readonly #files: UnnamedFile[] = []
  /** The finished uploads by the digests that the engine has stated. */
  readonly #finished = new Map<string, UnnamedFile | undefined>()
  /** The engine's digest for each layer. The digests are unknown until a manifest arrives. */
  #digests: readonly string[] | undefined

  constructor(image: WantedLayers, { isDiscarding }: { readonly isDiscarding: boolean }) {
    this.#image = image
    this.#isDiscarding = isDiscarding
  }

  async answer(request: IncomingMessage, response: ServerResponse): Promise<void> {
    try {
      const [status, headers = {}] = await this.#respond(request)
      response.writeHead(status, headers).end()
    } catch (error) {
      this.failure.abort(error)
      response.destroy()
    }
  }

  /**
   * Returns the uploads of the configuration and the needed layers by their uncompressed digests, or
   * undefined if any is missing.
   */
  uploads(): ReadonlyMap<string, UnnamedFile> | undefined {
    const { id, diffIds, needless } = this.#image
    const uploads = new Map<string, UnnamedFile>()
    for (const wanted of [id, ...diffIds.filter((diffId) => !needless.has(diffId))]) {
      const digest = wanted === id ? id : this.#digests?.[diffIds.indexOf(wanted)]
      const upload = this.#finished.get(digest ?? '')
      if (upload === undefined) return undefined
      uploads.set(wanted, upload)
    }
    return uploads
  }

  /**
   * Returns the image if everything that is needed has arrived intact. The layers are decompressed,
   * as in the output of `docker save`, so that a push that began in one way can resume in the other.
   */
  async opened(): Promise<OpenedImages | undefined> {
    const found = new Map<string, ArchivedLayer>()
    for (const [diffId, { path }] of this.uploads() ?? []) {
      const content = () => unpacked({ path, offset: 0, size: Infinity })
      const { digest, sizeBytes } = await digestStream(content())
      if (digest !== diffId) return undefined
      found.set(diffId, { diffId, archiveBytes: sizeBytes, content })
    }
    const config = found.get(this.#image.id)
    if (config === undefined) return undefined
    const layers = this.#image.diffIds.map(
      (diffId) =>
        found.get(diffId) ?? { diffId, archiveBytes: 0, content: () => Readable.from([]) },
    )
    const source = await readBytes(config.content())
    return { images: [{ source, references: [], layers }], close: () => this.close() }
  }

  close(): void {
    for (const { close } of this.#files) close()
  }

  async #respond(request: IncomingMessage): Promise<readonly [number, Record<string, string>?]> {
    const { method, url = '' } = request
    const [path = '', query] = url.split('?')
    const [, kind, last = ''] =
      /^\/v2\/skep-push\/(blobs|manifests)\/(?:uploads\/)?(.*)$/.exec(path) ?? []
    const upload = this.#files[Number.parseInt(last, 10)]
    if (last === this.probeTag) this.isProbed = true
    switch (`${method} ${kind}`) {
      case 'HEAD blobs':
        // The engine copies the size into the manifest, where nothing reads it.
        return this.#has(last) ? [200, { 'Content-Length': '1' }] : [404]
      case 'POST blobs':
        return [202, uploadHeaders(String(this.#files.push(await openTemporary()) - 1))]
      case 'PATCH blobs': {
        if (upload === undefined) return [404]
        let size = 0
        for await (const bytes of withSpaceCheck(request, tmpdir())) {
          if (!this.#isDiscarding) await upload.file.appendFile(bytes)
          size += bytes.length
        }
        return [202, { ...uploadHeaders(last), Range: `0-${size - 1}` }]
      }
      case 'PUT blobs':
        this.#finished.set(new URLSearchParams(query).get('digest') ?? '', upload)
        return [201]
      case 'PUT manifests': {
        const manifest = await readPrefix(request, manifestBytesMax)
        const layers = list(record(parseJson(manifest.toString('utf8')))['layers'])
        this.#digests = layers.map((layer) => text(record(layer)['digest']))
        return [201, { 'Docker-Content-Digest': digestOf(manifest) }]
      }
      default:
        return path === '/v2/' ? [200] : [404]
    }
  }

  #has(digest: string): boolean {
    if (this.#finished.has(digest)) return true
    const { id, diffIds, needless } = this.#image
    if (this.#digests === undefined) return digest !== id
    return needless.has(diffIds[this.#digests.indexOf(digest)] ?? '')
  }
}

function uploadHeaders(id: string): Record<string, string> {
  return { Location: `/v2/skep-push/blobs/uploads/${id}`, 'Docker-Upload-UUID': id }
}
