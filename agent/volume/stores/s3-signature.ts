// Signs requests to S3 with AWS Signature Version 4, in the Authorization header.

import type { S3Location } from '../../../core/object/volume/backup-target.ts'
import { createSha256, hmacSha256, sha256 } from '../../../net/secure/crypto.ts'
import type { FileContents } from '../contracts.ts'
import { piecesOf } from './file-contents.ts'

export interface UnsignedRequest {
  readonly method: string
  /** The path and the query must be encoded with `encodeUri`, and the query must be sorted. */
  readonly url: URL
  /** The names are in lower case. */
  readonly headers: Readonly<Record<string, string>>
  readonly body: FileContents
  readonly region: string
  readonly atMs: number
}

/** Returns the request's headers together with those that authenticate it. */
export function signRequest(
  { method, url, headers, body, region, atMs }: UnsignedRequest,
  credentials: Pick<S3Location, 'keyId' | 'secretKey' | 'sessionToken'>,
): Record<string, string> {
  const { keyId, secretKey, sessionToken } = credentials
  const time = new Date(atMs).toISOString().replace(/[-:]|\.\d+/g, '')
  const hash = createSha256()
  for (const piece of piecesOf(body)) hash.update(piece)
  const bodyHash = hexOf(hash.digest())
  const signed: Record<string, string> = {
    ...headers,
    host: url.host,
    'x-amz-content-sha256': bodyHash,
    'x-amz-date': time,
    ...(sessionToken !== undefined && { 'x-amz-security-token': sessionToken }),
  }
  const names = Object.keys(signed).sort()
  const lines = names.map((name) => `${name}:${signed[name]}`)
  const canonical = [
    method,
    url.pathname,
    url.search.slice(1),
    ...lines,
    '',
    names.join(';'),
    bodyHash,
  ]
  const scope = [time.slice(0, 'YYYYMMDD'.length), region, 's3', 'aws4_request']
  const digest = hexOf(sha256(Buffer.from(canonical.join('\n'))))
  const text = ['AWS4-HMAC-SHA256', time, scope.join('/'), digest].join('\n')
  const signature = [...scope, text].reduce<Uint8Array>(
    (key, part) => hmacSha256(key, Buffer.from(part)),
    Buffer.from(`AWS4${secretKey}`),
  )
  const authorization = `AWS4-HMAC-SHA256 Credential=${keyId}/${scope.join('/')},SignedHeaders=${names.join(';')},Signature=${hexOf(signature)}`
  return { ...signed, authorization }
}

/** Percent-encodes everything except the unreserved characters of RFC 3986. */
export function encodeUri(text: string): string {
  const encodeOne = (character: string): string =>
    `%${character.charCodeAt(0).toString(16).toUpperCase()}`
  return encodeURIComponent(text).replace(/[!'()*]/g, encodeOne)
}

function hexOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex')
}
