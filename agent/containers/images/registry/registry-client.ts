// A client of registries (OCI Distribution, Docker's Registry API v2): manifests by name, blobs by
// digest. What comes is checked against its digest and its size before anybody sees it; what breaks
// off goes on where it was, also after a restart.
//
//   GET /v2/NAME/manifests/TAG   ->  index -> manifest for this machine -> configuration, layers
//   GET /v2/NAME/blobs/DIGEST    Range: bytes=N-

import { createReadStream } from 'node:fs'
import { type FileHandle, open, rm, stat } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { type JsonRecord, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import { createSha256 } from '../../../../net/secure/crypto.ts'
import type { Clock } from '../../../base/clock.ts'
import type { RegistryHttpOptions } from '../../../outbound/docker-settings.ts'
import { digestOf } from '../image-index.ts'
import {
  type Descriptor,
  documentBytesMax,
  nameOf,
  type Repository,
  readAll,
  readChunks,
  tooMuch,
  wrongDigest,
} from './registry-answers.ts'
import { RegistryRequests } from './registry-requests.ts'
import type { Access } from './registry-tokens.ts'

export interface Manifest {
  readonly digest: string
  readonly mediaType: string
  readonly bytes: Uint8Array
  readonly json: JsonRecord
}

/** A file that is there is taken for the beginning of the blob. */
export interface DownloadOptions extends Access {
  readonly path: string
  readonly onBytes: (current: number) => void
}

const manifestTypes = [
  'application/vnd.oci.image.index.v1+json',
  'application/vnd.docker.distribution.manifest.list.v2+json',
  'application/vnd.oci.image.manifest.v1+json',
  'application/vnd.docker.distribution.manifest.v2+json',
]
/** In a row, without a new byte. While something comes, it is tried for as long as it takes. */
const failuresMax = 5
const retryMs = 500

export class RegistryClient {
  readonly #requests: RegistryRequests
  readonly #clock: Pick<Clock, 'sleep'>

  constructor(
    options: RegistryHttpOptions & { readonly clock: Pick<Clock, 'sleep' | 'steadyMs'> },
  ) {
    this.#requests = new RegistryRequests(options)
    this.#clock = options.clock
  }

  /**
   * Asks a registry whether it takes the credentials, and gives the identity token that may be kept in place of
   * the password, or ''. Throws unauthenticated, and as `manifest`.
   */
  async logIn(domain: string, access: Access): Promise<string> {
    return await this.#requests.logIn(domain, access)
  }

  /**
   * By tag or digest. Throws not-found in Docker's words, unauthenticated, resource-exhausted for a rate limit,
   * unavailable, damaged-data.
   */
  async manifest(from: Repository, name: string, access: Access): Promise<Manifest> {
    const headers = { Accept: manifestTypes.join(', ') }
    const request = { ...access, headers }
    const { answer, url } = await this.#requests.get(from, `manifests/${name}`, request)
    const bytes = await readAll(answer, url.host)
    const digest = digestOf(bytes)
    if (name.includes(':') && name !== digest) {
      if (this.#requests.mirrors.restAll(from)) return await this.manifest(from, name, access)
      throw wrongDigest(from, name, digest)
    }
    const json = record(parseJson(Buffer.from(bytes).toString('utf8')))
    const mediaType = text(json['mediaType']) || (answer.headers['content-type'] ?? '')
    if (json['schemaVersion'] !== 2) {
      throw new CodedError(
        'not-supported',
        `${nameOf(from)} has a manifest of a kind that Docker no longer reads either (schema ${String(json['schemaVersion'])}): push it again with a current Docker`,
      )
    }
    return { digest, mediaType, bytes, json }
  }

  /** The digest that a tag stands for; undefined if the registry says it only with the manifest. Throws unavailable. */
  async digestOf(from: Repository, tag: string, access: Access): Promise<string | undefined> {
    const request = { ...access, headers: { Accept: manifestTypes.join(', ') }, isHead: true }
    try {
      const { answer } = await this.#requests.get(from, `manifests/${tag}`, request)
      answer.resume()
      const digest = answer.headers['docker-content-digest']
      return typeof digest === 'string' ? digest : undefined
    } catch (error) {
      // An answer without a body says too little: the next one says why. And not all know HEAD.
      const isUnanswered = hasCode(error, 'unavailable') && error.detail['status'] === undefined
      if (isUnanswered || !(error instanceof CodedError)) throw error
      return undefined
    }
  }

  /** A small blob, in memory. */
  async document(from: Repository, blob: Descriptor, access: Access): Promise<Uint8Array> {
    const { answer, url } = await this.#requests.get(from, `blobs/${blob.digest}`, access)
    const bytes = await readAll(answer, url.host, Math.min(blob.size, documentBytesMax))
    if (digestOf(bytes) === blob.digest) return bytes
    if (this.#requests.mirrors.restAll(from)) return await this.document(from, blob, access)
    throw wrongDigest(from, blob.digest, digestOf(bytes))
  }

  /** A blob into a file, which stays when this throws, unless it is wrong. */
  async download(from: Repository, blob: Descriptor, into: DownloadOptions): Promise<void> {
    let failures = 0
    let mostBytes = await sizeOf(into.path)
    for (;;) {
      const startBytes = await sizeOf(into.path)
      try {
        return await this.#downloadOnce(from, blob, into, startBytes)
      } catch (error) {
        into.signal.throwIfAborted()
        const isWrong = hasCode(error, 'damaged-data')
        // What an earlier try has left may be to blame, after a power cut for example.
        if (isWrong) await rm(into.path, { force: true })
        // More than ever before: one that always ends at the same place does not move on.
        const nowBytes = await sizeOf(into.path)
        failures = nowBytes > mostBytes ? 0 : failures + 1
        mostBytes = Math.max(mostBytes, nowBytes)
        // Or a mirror, which then rests.
        const hasRest = failures > 0 && this.#requests.mirrors.restAll(from)
        const isAgain = isWrong && startBytes > 0 && failures < 2
        const isHopeful = hasRest || isAgain || hasCode(error, 'unavailable')
        if (!isHopeful || failures >= failuresMax) throw error
        await this.#clock.sleep(retryMs * 2 ** failures, into.signal)
      }
    }
  }

  close(): void {
    this.#requests.close()
  }

  async #downloadOnce(
    from: Repository,
    blob: Descriptor,
    into: DownloadOptions,
    startBytes: number,
  ): Promise<void> {
    const hash = createSha256()
    const file = await open(into.path, 'a', 0o600)
    try {
      let at = startBytes
      if (at > 0) for await (const bytes of createReadStream(into.path)) hash.update(bytes)
      if (at < blob.size) {
        const answer = await this.#openBlob(from, blob, { ...into, file, startBytes })
        for await (const bytes of readChunks(answer, from.domain)) {
          at += bytes.length
          if (at > blob.size) throw tooMuch(from, blob)
          hash.update(bytes)
          await file.write(bytes)
          into.onBytes(at)
        }
        if (at < blob.size) {
          throw new CodedError('unavailable', `${from.domain} ended in the middle`)
        }
      }
      const digest = `sha256:${Buffer.from(hash.digest()).toString('hex')}`
      if (digest !== blob.digest) throw wrongDigest(from, blob.digest, digest)
    } finally {
      await file.close()
    }
  }

  /** The blob from this byte on. Throws unavailable, with the file empty, if the registry knows no ranges. */
  async #openBlob(
    from: Repository,
    { digest }: Descriptor,
    into: Access & { readonly file: FileHandle; readonly startBytes: number },
  ): Promise<IncomingMessage> {
    const { startBytes: at } = into
    const headers = at === 0 ? {} : { Range: `bytes=${at}-` }
    const { answer } = await this.#requests.get(from, `blobs/${digest}`, { ...into, headers })
    if (answer.statusCode === 200 && at > 0) {
      answer.destroy()
      await into.file.truncate(0)
      throw new CodedError('unavailable', `${from.domain} cannot go on in the middle of a blob`)
    }
    return answer
  }
}

async function sizeOf(path: string): Promise<number> {
  const found = await stat(path).catch(() => undefined)
  return found?.size ?? 0
}
