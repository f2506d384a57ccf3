// Stores a repository in an S3 bucket. Proxies and CA certificates are those of agent/outbound. The
// store never names an object's version, so in a bucket with versioning or object lock a deletion
// only hides the object, and the bucket keeps the data.

import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { dirname } from 'node:path'
import { CodedError, type ErrorCode, hasCode, shortReasonOf } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { S3Location } from '../../../core/object/volume/backup-target.ts'
import { readBytes } from '../../../net/base/streams.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { legacyDigest } from '../../../net/secure/crypto.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import { shareFile } from '../../base/shared-file.ts'
import { ConnectionPool, sendRequest } from '../../outbound/connections.ts'
import { registryOptions } from '../../outbound/docker-settings.ts'
import { explainRequestFailure } from '../../outbound/outbound-http.ts'
import type { ProxySettings } from '../../outbound/proxy-rules.ts'
import { retryAfterMsOf } from '../../outbound/retry-after.ts'
import type { ByteRange, DirectStore, FileContents, StoredFile } from '../contracts.ts'
import { piecesOf, readThroughFile } from './file-contents.ts'
import { encodeUri, signRequest } from './s3-signature.ts'
import {
  fileBytesMax,
  filesMax,
  pathBelow,
  retryDelaysMs,
  silenceMsMax,
  tooLargeFile,
  tooManyFiles,
} from './store-files.ts'

interface Request {
  readonly method: 'GET' | 'PUT' | 'DELETE'
  /** The key of the object, or the prefix of a listing. */
  readonly key: string
  /** The query of a listing, which is a request for the bucket. */
  readonly query?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly body?: FileContents
}

interface Response {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
}

/** A single connection can stall by accident, but a server that stalls twice is hanging. */
const stallsMax = 2
const certificateBytesMax = 1024 * 1024
const retryAfterMsMax = 60_000
/** Servers give the root of a listing various names, and may close an empty one immediately. */
const listingEnd = /<\/List(Bucket|Objects)\w*>|<List(Bucket|Objects)\w*\/>/
/** Maps the status and the code of an S3 error to an error code. The first match applies. */
const errorCodes: readonly (readonly [RegExp, ErrorCode])[] = [
  [/^507|Quota|StorageFull|CapExceeded/i, 'disk-full'],
  [/NoSuchBucket/, 'failed-precondition'],
  [/^404/, 'not-found'],
  [/^401|InvalidAccessKeyId|SignatureDoesNotMatch|ExpiredToken|InvalidToken/, 'unauthenticated'],
  [/^403|^405|Locked/, 'permission-denied'],
  [
    /^5|^408|^429|^499|Request(Timeout|Error|Limit)|Throttl|SlowDown|BadDigest|OperationAborted|IncompleteBody|ClientDisconnect/,
    'unavailable',
  ],
]

export class S3Store implements DirectStore {
  readonly #location: S3Location
  readonly #root: string
  readonly #clock: Clock
  readonly #proxies: ProxySettings
  readonly #closing = new AbortController()
  #connections: Promise<ConnectionPool> | undefined
  /** Why RESTIC_CACERT is unusable. That matters only if the connection fails without it. */
  #certificateProblem = ''
  #region: string
  /** The difference between the server's date and `steadyMs`, if this node's date was rejected. */
  #dateOffsetMs: number | undefined

  constructor(location: S3Location, repository: string, clock: Clock) {
    this.#location = location
    this.#root = repository === '' ? location.path : pathBelow(location.path, repository)
    this.#clock = clock
    const around = { env: process.env, log: () => undefined }
    this.#proxies = registryOptions({ insecure: [], mirrors: [] }, around).proxies
    const regionOfHost = /\/\/(?:s3|cos)\.([a-z]+-[a-z\d-]+)\.\w+\./.exec(location.origin)?.[1]
    this.#region = location.region ?? regionOfHost ?? 'us-east-1'
  }

  async read(name: string, range?: ByteRange): Promise<Uint8Array> {
    const key = pathBelow(this.#root, name)
    if (range === undefined) return (await this.#send({ method: 'GET', key })).body
    const { offset, sizeBytes } = range
    const headers = { range: `bytes=${offset}-${offset + Math.max(sizeBytes, 1) - 1}` }
    const response = await this.#send({ method: 'GET', key, headers })
    // A server responds with 416 if the range starts after the end.
    if (response.status === 416) return new Uint8Array(0)
    const start = offset - firstByteOf(response, range)
    if (start >= 0) return response.body.subarray(start, start + sizeBytes)
    throw new CodedError('unavailable', `${this.#location.origin} sent the wrong part of ${key}`)
  }

  async write(name: string, body: FileContents): Promise<void> {
    // A bucket with object lock requires Content-MD5.
    const headers = { 'content-md5': legacyDigest('md5', piecesOf(body)).toString('base64') }
    await this.#send({ method: 'PUT', key: pathBelow(this.#root, name), headers, body })
  }

  async list(directory: string): Promise<readonly StoredFile[]> {
    const key = `${directory === '' ? this.#root : pathBelow(this.#root, directory)}/`
    const files: StoredFile[] = []
    let continuation = ''
    for (let pageCount = 0; Math.max(pageCount, files.length) <= filesMax; pageCount++) {
      const query = `?${continuation}list-type=2&prefix=${encodeUri(key)}`
      const page = withPlainTags((await this.#send({ method: 'GET', key, query })).body.toString())
      const token = elementOf(page, 'NextContinuationToken')
      const isTruncated = /^\s*[t1]/i.test(elementOf(page, 'IsTruncated'))
      const entries = page.split('<Contents>').slice(1)
      const isWhole = listingEnd.test(page) && entries.every((entry) => elementOf(entry, 'Key'))
      // Pruning would delete data that is in use if it took a partial listing for a complete one.
      if (!isWhole || (isTruncated && token === '')) {
        throw new CodedError('unavailable', `${this.#location.origin} sent an incomplete listing`)
      }
      for (const entry of entries) {
        const found = elementOf(entry, 'Key')
        if (!found.startsWith(key) || found.endsWith('/')) continue
        const name = this.#root === '' ? found : found.slice(this.#root.length + 1)
        const modifiedMs = Date.parse(elementOf(entry, 'LastModified')) || undefined
        files.push({ name, sizeBytes: Number(elementOf(entry, 'Size')), modifiedMs })
      }
      if (!isTruncated) return files
      continuation = `continuation-token=${encodeUri(token)}&`
    }
    throw tooManyFiles(key)
  }

  async remove(name: string): Promise<void> {
    await this.#send({ method: 'DELETE', key: pathBelow(this.#root, name) }).catch((error) => {
      if (!hasCode(error, 'not-found')) throw error
    })
  }

  /** The server copies the object. It can report a failure of CopyObject with the status 200. */
  async move(from: string, to: string): Promise<void> {
    const source = pathBelow(`/${this.#location.bucket}`, this.#root, from)
    const headers = { 'x-amz-copy-source': source.split('/').map(encodeUri).join('/') }
    const request = { method: 'PUT', key: pathBelow(this.#root, to), headers } as const
    const response = await this.#send(request)
    if (!response.body.includes('</CopyObjectResult>')) throw this.#errorOf(request, response)
    await this.remove(from)
  }

  async close(): Promise<void> {
    this.#closing.abort(new CodedError('failed-precondition', 'the store is closed'))
    await this.#connections?.then((pool) => pool.close())
  }

  async #openPool(): Promise<ConnectionPool> {
    const path = this.#location.certificatePath
    const settings = { proxies: this.#proxies }
    const policy = { isKeptAlive: true, idleMsMax: 30_000 }
    if (path === undefined) return new ConnectionPool(settings, policy)
    try {
      const part = { bytesMax: certificateBytesMax }
      const bytes = await readThroughFile((fd) =>
        accessPath('readBelow', [dirname(path), path, shareFile(fd), part]),
      )
      const trustedRoots = Buffer.from(bytes).toString()
      return new ConnectionPool({ ...settings, trustedRoots }, policy)
    } catch (error) {
      this.#certificateProblem = ` (RESTIC_CACERT=${path} cannot be read on this node: ${shortReasonOf(error)})`
      return new ConnectionPool(settings, policy)
    }
  }

  /** Returns a successful response. Every request is idempotent, so any request can be repeated. */
  async #send(request: Request): Promise<Response> {
    for (let attempt = 0, stalls = 0; ; attempt++) {
      const startMs = this.#clock.steadyMs()
      let delayMs = retryDelaysMs[attempt]
      try {
        const response = await this.#sendOnce(request)
        if (response.status < 300 || response.status === 416) return response
        if (delayMs !== undefined && this.#adaptTo(response, attempt)) continue
        delayMs &&= Math.min(retryAfterMsOf(response.headers) ?? delayMs, retryAfterMsMax)
        throw this.#errorOf(request, response)
      } catch (error) {
        if (delayMs === undefined || !hasCode(error, 'unavailable')) throw error
        if (this.#clock.steadyMs() - startMs >= silenceMsMax && ++stalls === stallsMax) {
          // This also fails the job's cleanup, which would wait just as long.
          this.#closing.abort(new CodedError('timeout', error.message))
        }
        await this.#clock.sleep(delayMs, this.#closing.signal)
      }
    }
  }

  async #sendOnce(request: Request): Promise<Response> {
    const { method, key, query, headers = {}, body = new Uint8Array(0) } = request
    const { signal } = this.#closing
    const [region, clock] = [this.#region, this.#clock]
    // Amazon serves a bucket only at the endpoint of its region.
    const origin = this.#location.origin.replace(
      /\/\/s3(\.[a-z\d-]+)?\.amazonaws\.com$/,
      `//s3.${region}.amazonaws.com`,
    )
    const path = query ?? `/${key.split('/').map(encodeUri).join('/')}`
    const { bucket, isVirtualHost } = this.#location
    const base = isVirtualHost ? origin.replace('//', `//${bucket}.`) : `${origin}/${bucket}`
    const url = new URL(base + path)
    const atMs =
      this.#dateOffsetMs === undefined ? clock.nowMs() : clock.steadyMs() + this.#dateOffsetMs
    const signed = signRequest({ method, url, headers, body, region, atMs }, this.#location)
    try {
      signal.throwIfAborted()
      this.#connections ??= this.#openPool()
      const connection = await (await this.#connections).get(url, signal)
      if (method === 'PUT') signed['content-length'] = String(body.length)
      const options = { method, headers: signed, body: () => piecesOf(body), silenceMsMax, signal }
      const response = await sendRequest(connection, url, options)
      const bytes = await readBody(response, key)
      return { status: response.statusCode ?? 0, headers: response.headers, body: bytes }
    } catch (cause) {
      signal.throwIfAborted()
      if (cause instanceof CodedError) throw cause
      const reason = explainRequestFailure(cause, url, { clock, proxies: this.#proxies }, 'node')
      const text = `cannot reach ${url.host}: ${reason}${this.#certificateProblem}`
      throw new CodedError('unavailable', text, { cause })
    }
  }

  /** Adopts the server's date or the bucket's region, and reports whether that may help. */
  #adaptTo({ headers, body }: Response, attempt: number): boolean {
    const text = body.toString()
    const dateMs = Date.parse(headers.date ?? '')
    if (elementOf(text, 'Code') === 'RequestTimeTooSkewed' && !Number.isNaN(dateMs)) {
      this.#dateOffsetMs = dateMs - this.#clock.steadyMs()
      return true
    }
    const region = String(headers['x-amz-bucket-region'] ?? elementOf(text, 'Region'))
    if (!/^[\w-]{1,64}$/.test(region)) return false
    // A concurrent request may already have changed the region that the first attempt used.
    const isNew = region !== this.#region || attempt === 0
    this.#region = region
    return isNew
  }

  #errorOf({ method, key }: Request, { status, body }: Response): CodedError {
    const { origin, bucket } = this.#location
    const text = body.toString()
    const summary = sanitizeText(`${status} ${elementOf(text, 'Code')}`.trim(), 80)
    const message = sanitizeText(elementOf(text, 'Message'), 200)
    // Backblaze B2 reports its storage cap as AccessDenied.
    const kind = /storage cap exceeded/i.test(message) ? 'CapExceeded' : summary
    const code = errorCodes.find(([pattern]) => pattern.test(kind))?.[1] ?? 'bad-request'
    const reason = message === '' ? summary : `${summary} (${message})`
    return new CodedError(code, `${method} ${origin}/${bucket}/${key} failed with status ${reason}`)
  }
}

/**
 * Returns the offset in the object at which the response to a range request starts. A server may send
 * the whole object, or the range with the status 200, which restic accepts too.
 */
function firstByteOf({ status, headers, body }: Response, range: ByteRange): number {
  const [, first] = /^bytes[ =](\d+)-/.exec(headers['content-range'] ?? '') ?? []
  if (first !== undefined) return Number(first)
  return status === 206 || body.length === range.sizeBytes ? range.offset : 0
}

/** A body of a known length goes directly into one buffer. Throws `too-large`. */
async function readBody(response: IncomingMessage, key: string): Promise<Buffer> {
  const sizeBytes = Number(response.headers['content-length'] ?? Infinity)
  if (sizeBytes > fileBytesMax) {
    return await readBytes(response, { sizeMax: fileBytesMax, error: () => tooLargeFile(key) })
  }
  const bytes = Buffer.allocUnsafe(sizeBytes)
  let filled = 0
  for await (const chunk of response) {
    filled += chunk.copy(bytes, filled)
    // The socket and the HTTP parser have each allocated a copy.
    noteBuffer(3 * chunk.length)
  }
  return bytes.subarray(0, filled)
}

const entities: Readonly<Record<string, string>> = {
  amp: '&',
  lt: '<',
  gt: '>',
  quot: '"',
  apos: "'",
}

/** Removes the namespace prefixes and the attributes from XML tags. */
function withPlainTags(xml: string): string {
  return xml.replace(/<(\/?)(?:[\w-]+:)?(\w+)(?:\s[^<>]*?)?(\/?)>/g, '<$1$2$3>')
}

/** Returns the text of the first XML element with this name, or '' if there is none. */
function elementOf(xml: string, name: string): string {
  const text = new RegExp(`<${name}>([^<]*)<`).exec(xml)?.[1] ?? ''
  return text.replace(/&(?:#(x[\da-f]{1,4}|\d{1,4})|(amp|lt|gt|quot|apos));/gi, (_, code, word) =>
    code === undefined ? (entities[word] ?? '') : String.fromCharCode(Number(`0${code}`)),
  )
}
