// Runs a small S3 server with one bucket in memory. It checks Signature Version 4 with its own code,
// and Debian's restic uses it too, which shows that the check agrees with another implementation.

import { createHash, createHmac } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'

export const s3Credentials = 'AWS_ACCESS_KEY_ID=skep\nAWS_SECRET_ACCESS_KEY=s3/cr+et\n'

interface Reply {
  readonly status: number
  readonly body?: string | Buffer
  readonly headers?: Record<string, string>
}

export function s3Error(status: number, code: string, more = ''): Reply {
  return { status, body: `<Error><Code>${code}</Code><Message>No.</Message>${more}</Error>` }
}

export async function startS3Server({
  host = '127.0.0.1',
  port = 0,
  region = 'us-east-1',
  pageKeys = 3,
} = {}) {
  const objects = new Map<string, Buffer>()
  const state = {
    objects,
    origin: '',
    /** Replaces the reply to an authenticated request. "reset" closes the connection. */
    intercept: (_request: IncomingMessage): Reply | 'reset' | undefined => undefined,
    close: () => void server.close().closeAllConnections(),
  }
  const server = createServer(async (request, response) => {
    const body = await buffer(request).catch(() => Buffer.alloc(0))
    const reply =
      authenticate(request, body, region) ??
      state.intercept(request) ??
      answer(request, body, { objects, region, pageKeys })
    if (reply === 'reset') return void request.socket.destroy()
    const length = Buffer.byteLength(reply.body ?? '')
    response.writeHead(reply.status, { 'content-length': length, ...reply.headers }).end(reply.body)
  })
  await once(server.listen(port, host), 'listening')
  state.origin = `http://${host}:${(server.address() as AddressInfo).port}`
  return state
}

const writtenAt = new Map<string, string>()
const loadedAt = new Date().toISOString()
const hash = (data: string | Buffer) => createHash('sha256').update(data).digest('hex')
const encode = (text: string) =>
  [...Buffer.from(text)]
    .map((byte) => String.fromCharCode(byte))
    .map((c) =>
      /[\w.~-]/.test(c) ? c : `%${Buffer.from(c, 'latin1').toString('hex').toUpperCase()}`,
    )
    .join('')

function authenticate(request: IncomingMessage, body: Buffer, region: string): Reply | undefined {
  const { headers, method } = request
  const form = /Credential=(\w+)\/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)/
  const [, keyId, scope = '', names = '', signature] = form.exec(headers.authorization ?? '') ?? []
  if (keyId !== 'skep') return s3Error(403, 'InvalidAccessKeyId')
  const url = new URL(`http://s3${request.url}`)
  if (scope.split('/')[1] !== region && !url.searchParams.has('location')) {
    return s3Error(400, 'AuthorizationHeaderMalformed', `<Region>${region}</Region>`)
  }
  const time = String(headers['x-amz-date'])
  const atMs = Date.parse(time.replace(/(....)(..)(..)T(..)(..)/, '$1-$2-$3T$4:$5:'))
  if (!(Math.abs(atMs - Date.now()) < 15 * 60_000)) return s3Error(403, 'RequestTimeTooSkewed')
  const payload = String(headers['x-amz-content-sha256'])
  if (/^[\da-f]+$/.test(payload) && payload !== hash(body)) return s3Error(400, 'BadDigest')
  const canonical = [
    method,
    url.pathname.split('/').map(decodeURIComponent).map(encode).join('/'),
    [...url.searchParams]
      .map((pair) => pair.map(encode).join('='))
      .sort()
      .join('&'),
    names
      .split(';')
      .map((name) => `${name}:${headers[name]}\n`)
      .join(''),
    names,
    payload,
  ]
  let key = Buffer.from('AWS4s3/cr+et')
  for (const part of scope.split('/')) key = createHmac('sha256', key).update(part).digest()
  const text = `AWS4-HMAC-SHA256\n${time}\n${scope}\n${hash(canonical.join('\n'))}`
  const isValid = createHmac('sha256', key).update(text).digest('hex') === signature
  return isValid ? undefined : s3Error(403, 'SignatureDoesNotMatch')
}

function answer(
  { method, url: target, headers }: IncomingMessage,
  body: Buffer,
  { objects, region, pageKeys }: { pageKeys: number; objects: Map<string, Buffer>; region: string },
): Reply {
  const url = new URL(`http://s3${target}`)
  const [, bucket, ...parts] = decodeURIComponent(url.pathname).split('/')
  const key = parts.join('/')
  if (bucket !== 'bucket') return s3Error(404, 'NoSuchBucket')
  if (url.searchParams.has('location')) {
    return { status: 200, body: `<LocationConstraint>${region}</LocationConstraint>` }
  }
  if (key === '') return { status: 200, body: list(objects, url.searchParams, pageKeys) }
  if (method === 'DELETE') {
    objects.delete(key)
    return { status: 204 }
  }
  if (method === 'PUT' && headers['x-amz-copy-source'] !== undefined) {
    const source = objects.get(
      decodeURIComponent(String(headers['x-amz-copy-source'])).replace(/^\/?bucket\//, ''),
    )
    if (source === undefined) return s3Error(404, 'NoSuchKey')
    objects.set(key, source)
    writtenAt.set(key, new Date().toISOString())
    return { status: 200, body: '<CopyObjectResult><ETag>"1"</ETag></CopyObjectResult>' }
  }
  if (method === 'PUT') {
    const isChunked = String(headers['x-amz-content-sha256']).startsWith('STREAMING')
    const data = isChunked ? joinChunks(body) : body
    // A bucket with object lock requires this header.
    const md5 = createHash('md5').update(data).digest('base64')
    if (headers['content-md5'] !== md5) return s3Error(400, 'InvalidDigest')
    objects.set(key, data)
    writtenAt.set(key, new Date().toISOString())
    return { status: 200, headers: { etag: '"1"' } }
  }
  const data = objects.get(key)
  if (data === undefined) return s3Error(404, 'NoSuchKey')
  const common = { etag: '"1"', 'last-modified': new Date(0).toUTCString() }
  const [, from, to] = /^bytes=(\d+)-(\d*)$/.exec(headers.range ?? '') ?? []
  if (from === undefined) return { status: 200, body: data, headers: common }
  if (Number(from) >= data.length) return s3Error(416, 'InvalidRange')
  const part = data.subarray(Number(from), to ? Number(to) + 1 : undefined)
  return { status: 206, body: part, headers: common }
}

/** The pages are short by default, so that every test reads more than one. */
function list(objects: Map<string, Buffer>, query: URLSearchParams, pageKeys: number): string {
  const after = Buffer.from(query.get('continuation-token') ?? '', 'base64').toString()
  const keys = [...objects.keys()].filter(
    (key) => key.startsWith(query.get('prefix') ?? '') && key > after,
  )
  const page = keys.sort().slice(0, pageKeys)
  const entries = page.map(
    (key) =>
      `<Contents><Key>${key.replaceAll('&', '&amp;').replaceAll("'", '&#39;')}</Key><Size>${objects.get(key)?.length}</Size><LastModified>${writtenAt.get(key) ?? loadedAt}</LastModified></Contents>`,
  )
  const token = Buffer.from(page.at(-1) ?? '').toString('base64')
  return `<ListBucketResult><IsTruncated>${keys.length > pageKeys}</IsTruncated><NextContinuationToken>${token}</NextContinuationToken>${entries.join('')}</ListBucketResult>`
}

function joinChunks(body: Buffer): Buffer {
  const chunks = []
  for (let at = 0; at < body.length; ) {
    const start = body.indexOf('\r\n', at) + 2
    const end = start + Number.parseInt(body.toString('latin1', at, start), 16)
    chunks.push(body.subarray(start, end))
    at = end + 2
  }
  return Buffer.concat(chunks)
}
