// A client for OCI Distribution and Docker Registry API v2. It fetches manifests by name and blobs
// by digest, and verifies digests and sizes before it returns any data. An interrupted download can
// resume, even after a restart.
//
//   GET /v2/NAME/manifests/TAG   ->  index -> manifest for this machine -> configuration, layers
//   GET /v2/NAME/blobs/DIGEST    Range: bytes=N-

import { createReadStream } from 'node:fs'
import { type FileHandle, open, rm, stat } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { type JsonRecord, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import { isPrivateName } from '../../../../core/object/domains/host-name.ts'
import { noteFileChunk } from '../../../../net/native/gc-pressure.ts'
import { createSha256 } from '../../../../net/secure/crypto.ts'
import type { Clock } from '../../../base/clock.ts'
import { digestOf } from '../../../base/sha256.ts'
import type { RegistryHttpOptions } from '../../../outbound/docker-settings.ts'
import type { ManifestStore } from '../manifest-store.ts'
import { isIndex } from '../platform.ts'
import { RegistryRequests } from './registry-requests.ts'
import {
  type Descriptor,
  documentBytesMax,
  nameOf,
  oversizedBlobError,
  type Repository,
  readAll,
  readChunks,
  wrongDigest,
} from './registry-responses.ts'
import { listTags, type TagQuery } from './registry-tags.ts'
import type { Access } from './registry-tokens.ts'

export interface Manifest {
  readonly digest: string
  readonly mediaType: string
  readonly bytes: Uint8Array
  readonly json: JsonRecord
}

/** If a file already exists at `path`, the download resumes from its end. */
export interface DownloadOptions extends Access {
  readonly path: string
  readonly onBytes: (current: number) => void
}

export interface RegistryClientOptions extends RegistryHttpOptions {
  readonly clock: Pick<Clock, 'sleep' | 'steadyMs'>
  /** Keeps the fetched manifests, so that they are not requested again. */
  readonly manifests?: ManifestStore
}

const ociIndex = 'application/vnd.oci.image.index.v1+json'
const ociManifest = 'application/vnd.oci.image.manifest.v1+json'
const manifestTypes = [
  ociIndex,
  'application/vnd.docker.distribution.manifest.list.v2+json',
  ociManifest,
  'application/vnd.docker.distribution.manifest.v2+json',
]
/**
 * The limit on consecutive attempts that make no progress. A download is retried indefinitely while
 * new bytes arrive.
 */
const failuresMax = 5
const retryMs = 500

export class RegistryClient {
  readonly #requests: RegistryRequests
  readonly #clock: Pick<Clock, 'sleep'>
  readonly #manifests: ManifestStore | undefined

  constructor(options: RegistryClientOptions) {
    this.#manifests = options.manifests
    this.#requests = new RegistryRequests(options)
    this.#clock = options.clock
  }

  /** Reports whether a mirror on a private network would be asked for the image. */
  hasLocalMirror(from: Repository): boolean {
    const mirrors = this.#requests.mirrors.of(from)
    return mirrors.some(({ hostname }) => isPrivateName(hostname.replace(/^\[|\]$/g, '')))
  }

  /**
   * Logs in to a registry. Returns an identity token that can be stored instead of the password, or
   * '' if the registry issues none. Throws `unauthenticated`, or the same errors as `manifest`.
   */
  async logIn(domain: string, access: Access): Promise<string> {
    return await this.#requests.logIn(domain, access)
  }

  /**
   * Fetches a manifest by tag or digest, unless it is stored under that digest. Throws `not-found`
   * with Docker's message, `unauthenticated`, `resource-exhausted` for a rate limit, `unavailable` or
   * `damaged-data`.
   */
  async manifest(from: Repository, name: string, access: Access): Promise<Manifest> {
    const stored = await this.#manifests?.read(name)
    return stored === undefined
      ? await this.#fetchManifest(from, name, access)
      : storedManifest(stored)
  }

  /**
   * Works like `manifest`, but always asks the registry, which thereby checks the credentials. The
   * question is a HEAD request, and only a manifest that the cluster lacks is fetched with GET.
   * Docker Hub counts only GET requests towards its pull limit.
   */
  async currentManifest(from: Repository, name: string, access: Access): Promise<Manifest> {
    const { domain, path } = from
    const digest = this.#manifests && (await this.digestOf(from, name, access))
    const isAsAsked = digest !== undefined && (digest === name || !name.includes(':'))
    const stored = isAsAsked
      ? await this.#manifests?.find({ domain, path, digest }, access.signal)
      : undefined
    return stored === undefined
      ? await this.#fetchManifest(from, name, access)
      : storedManifest(stored)
  }

  async #fetchManifest(from: Repository, name: string, access: Access): Promise<Manifest> {
    const headers = { Accept: manifestTypes.join(', ') }
    const request = { ...access, headers }
    const { answer, url } = await this.#requests.get(from, `manifests/${name}`, request)
    const bytes = await readAll(answer, url.host)
    const digest = digestOf(bytes)
    if (name.includes(':') && name !== digest) {
      if (this.#requests.mirrors.suspendAll(from))
        return await this.#fetchManifest(from, name, access)
      throw wrongDigest(from, name, digest)
    }
    const json = record(parseJson(Buffer.from(bytes).toString('utf8')))
    const mediaType = text(json['mediaType']) || (answer.headers['content-type'] ?? '')
    if (json['schemaVersion'] !== 2) {
      throw new CodedError(
        'not-supported',
        `${nameOf(from)} has an obsolete manifest format that Docker no longer supports either (schema ${String(json['schemaVersion'])}); push it again with a current version of Docker`,
      )
    }
    await this.#manifests?.add(bytes)
    return { digest, mediaType, bytes, json }
  }

  /**
   * Resolves a tag to its digest with a HEAD request. Returns undefined if the registry does not
   * report the digest that way. Throws `unavailable`, or `resource-exhausted` for a rate limit.
   */
  async digestOf(from: Repository, tag: string, access: Access): Promise<string | undefined> {
    const request = { ...access, headers: { Accept: manifestTypes.join(', ') }, isHead: true }
    try {
      const { answer } = await this.#requests.get(from, `manifests/${tag}`, request)
      answer.resume()
      const digest = answer.headers['docker-content-digest']
      return typeof digest === 'string' ? digest : undefined
    } catch (error) {
      // Error responses are ignored here, because some registries do not support HEAD. If the error
      // is real, the GET that follows also fails, and its body gives the reason.
      const isUnanswered = hasCode(error, 'unavailable') && error.detail['status'] === undefined
      if (isUnanswered || !(error instanceof CodedError)) throw error
      if (error.code === 'resource-exhausted') throw error
      return undefined
    }
  }

  /**
   * Lists all wanted tags of a repository, and never only a part of them. Throws `too-large`, or the
   * same errors as `manifest`.
   */
  async tags(from: Repository, query: TagQuery): Promise<readonly string[]> {
    return await listTags(this.#requests, from, query)
  }

  /** Downloads a small blob into memory. */
  async document(from: Repository, blob: Descriptor, access: Access): Promise<Uint8Array> {
    const { answer, url } = await this.#requests.get(from, `blobs/${blob.digest}`, access)
    const bytes = await readAll(answer, url.host, Math.min(blob.size, documentBytesMax))
    if (digestOf(bytes) === blob.digest) return bytes
    if (this.#requests.mirrors.suspendAll(from)) return await this.document(from, blob, access)
    throw wrongDigest(from, blob.digest, digestOf(bytes))
  }

  /** Downloads a blob to a file. After a failure the partial file is kept, unless it is corrupt. */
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
        // Start again with an empty file, because the partial file from an earlier attempt may be
        // corrupt, for example after a power failure.
        if (isWrong) await rm(into.path, { force: true })
        // An attempt counts as progress only if the file has grown larger than ever before. A
        // download that always fails at the same offset therefore stops eventually.
        const nowBytes = await sizeOf(into.path)
        failures = nowBytes > mostBytes ? 0 : failures + 1
        mostBytes = Math.max(mostBytes, nowBytes)
        // A mirror may have caused the failure, so the mirrors are skipped for a while.
        const hasRest = failures > 0 && this.#requests.mirrors.suspendAll(from)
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
          noteFileChunk(bytes.length)
          at += bytes.length
          if (at > blob.size) throw oversizedBlobError(from, blob)
          hash.update(bytes)
          await file.write(bytes)
          into.onBytes(at)
        }
        if (at < blob.size) {
          throw new CodedError('unavailable', `the download from ${from.domain} was incomplete`)
        }
      }
      const digest = `sha256:${Buffer.from(hash.digest()).toString('hex')}`
      if (digest !== blob.digest) throw wrongDigest(from, blob.digest, digest)
    } finally {
      await file.close()
    }
  }

  /**
   * Requests a blob from the given offset. If the registry does not support ranges, empties the
   * file and throws `unavailable`.
   */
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
      throw new CodedError('unavailable', `${from.domain} does not support resuming a download`)
    }
    return answer
  }
}

function storedManifest(bytes: Uint8Array): Manifest {
  const json = record(parseJson(Buffer.from(bytes).toString('utf8')))
  // Only OCI's documents may omit their media type.
  const mediaType = text(json['mediaType']) || (isIndex(json) ? ociIndex : ociManifest)
  return { digest: digestOf(bytes), mediaType, bytes, json }
}

async function sizeOf(path: string): Promise<number> {
  const found = await stat(path).catch(() => undefined)
  return found?.size ?? 0
}
