// Collects the header fields of a HEADERS frame and its CONTINUATION frames, and converts them to a
// head or to trailers.
//
// nghttp2 already rejects the messages that RFC 9113, 8.2 and 8.3 call malformed: names that are
// not lower-case tokens, values with control characters, invalid pseudo-headers,
// connection-specific fields and duplicate lengths. This file adds the checks of the HTTP/1.1
// parser, because the request may be forwarded to a task over HTTP/1.1. It also removes the blanks
// around values, which gRPC libraries send although RFC 9113, 8.2.1 forbids them.

import { quote } from '../failure-log.ts'
import { encodeTarget, hostAndPort, isForwardable, type Refusal, trimmed } from '../http1/head.ts'
import {
  fieldsMax,
  headBytesMax,
  type RequestHead,
  type ResponseHead,
  unknownLength,
} from '../message.ts'

/**
 * The bytes that each field takes in addition to its name and value. `lineBytes` applies to an
 * HTTP/1.1 head, and `entryBytes` to the size of an HTTP/2 field list (RFC 9113, 6.5.2).
 */
const lineBytes = 4
const entryBytes = 32
/**
 * Headers that exceed the normal limit are still decoded up to this size, so that the client can
 * get a 431 response. Anything larger is treated as a compression bomb.
 */
const listBytesMax = 4 * headBytesMax
const plainPath = /^[!"$-~]+$/

export class FieldBlock {
  method = ''
  scheme = ''
  path = ''
  authority: string | undefined
  status = 0
  host: string | undefined
  contentLength: string | undefined
  takesTrailers = false
  /**
   * The header fields that are not stored in a separate property. Host and the fields that
   * determine the body's length never appear here, even in trailers.
   */
  readonly fields: string[] = []
  /** True if the HEADERS frame had the END_STREAM flag. */
  isEnd = false
  readonly #countMax: number
  #count = 0
  #bytes = 0
  #listBytes = 0
  #cookieAt = 0

  /** `countMax` is the maximum number of fields. */
  constructor(countMax: number) {
    this.#countMax = countMax
  }

  /** The size of the fields as an HTTP/1.1 head. */
  get sizeBytes(): number {
    return this.#bytes
  }

  get isTooLarge(): boolean {
    return (
      this.#bytes > headBytesMax || this.#count > this.#countMax || this.#listBytes > listBytesMax
    )
  }

  /** Adds a field. Returns false if the block is so large that decoding should stop. */
  add(name: string, padded: string): boolean {
    const value = trimmed(padded, 0, padded.length)
    this.#listBytes += name.length + padded.length + entryBytes
    if (this.isTooLarge) return this.#listBytes <= listBytesMax
    if (this.#cookieAt > 0 && name === 'cookie') {
      // Multiple cookie fields are joined into one (RFC 9113, 8.2.3).
      this.fields[this.#cookieAt] += `; ${value}`
      this.#bytes += value.length + 2
    } else {
      this.#bytes += name.length + value.length + lineBytes
      if (name.startsWith(':')) this.#addPseudo(name, value)
      else this.#addRegular(name, value)
    }
    return this.#listBytes <= listBytesMax
  }

  #addPseudo(name: string, value: string): void {
    if (name === ':method') this.method = value
    else if (name === ':scheme') this.scheme = value
    else if (name === ':path') this.path = value
    else if (name === ':authority') this.authority = value
    else if (name === ':status') this.status = Number(value)
  }

  #addRegular(name: string, value: string): void {
    this.#count++
    if (name === 'host') this.host = value
    else if (name === 'content-length') this.contentLength = value
    else if (name === 'te') this.takesTrailers = true
    else if (name !== 'http2-settings') {
      if (name === 'cookie') this.#cookieAt = this.fields.length + 1
      this.fields.push(name, value)
    }
  }
}

export function parseRequestHead(block: FieldBlock): RequestHead | Refusal {
  const { method, path, host, fields, takesTrailers } = block
  const authority = block.authority ?? host ?? ''
  const length = block.isEnd ? 0 : Number(block.contentLength ?? unknownLength)
  if (block.isTooLarge) {
    const text = `the request headers exceed the limit of ${headBytesMax} bytes or ${fieldsMax} fields`
    return { status: 431, text }
  }
  if (!isForwardable(method)) return { status: 501, text: 'this method is not supported' }
  // Only the schemes http and https are allowed. For other schemes, nghttp2 does not validate the
  // path. An HTTP/1.1 server could interpret an unvalidated path as the URL of another host.
  if (block.scheme !== 'https' && block.scheme !== 'http') {
    return { status: 400, text: ':scheme must be http or https' }
  }
  const target = plainPath.test(path) ? path : encodeTarget(path)
  if (target === undefined) return { status: 400, text: ':path has a fragment; encode "#" as %23' }
  if (!hostAndPort.test(authority)) return { status: 400, text: ':authority must be NAME[:PORT]' }
  if (host !== undefined && host.toLowerCase() !== authority.toLowerCase()) {
    return { status: 400, text: 'host and :authority must be the same' }
  }
  if (!Number.isSafeInteger(length)) {
    return { status: 400, text: `content-length must be at most ${Number.MAX_SAFE_INTEGER}` }
  }
  return { method, target, authority, fields, length, takesTrailers, upgrade: undefined }
}

/**
 * Builds the response head for a request with this method. If the response cannot be forwarded,
 * returns the reason.
 */
export function parseResponseHead(block: FieldBlock, method: string): ResponseHead | string {
  const { status, fields } = block
  const stated = Number(block.contentLength ?? unknownLength)
  if (block.isTooLarge) return `the response headers exceed the limit of ${headBytesMax} bytes`
  if (status < 100) return `the response has the invalid status ${status}`
  if (!Number.isSafeInteger(stated))
    return `the response has the invalid Content-Length ${quote(block.contentLength ?? '')}`
  const hasNoBody =
    block.isEnd || method === 'HEAD' || status < 200 || status === 204 || status === 304
  // HTTP/2 allows trailers after "content-length: 0", but a ResponseHead with length 0 cannot have
  // trailers. The length is therefore reported as unknown.
  if (!hasNoBody && stated === 0) return { status, reason: '', fields, length: unknownLength }
  if (stated !== unknownLength) fields.push('content-length', `${stated}`)
  return { status, reason: '', fields, length: hasNoBody ? 0 : stated }
}
