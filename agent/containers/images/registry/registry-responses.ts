// Reads registry responses with size limits, and converts error responses to errors with Docker's
// messages.

import type { IncomingMessage } from 'node:http'
import { CodedError, reasonOf } from '../../../../core/base/error.ts'
import { list, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../../core/base/text.ts'
import { formatDuration, nsPerSecond } from '../../../../core/base/time.ts'
import type { ImageReference } from '../../../../core/spec/image.ts'
import { readBytes } from '../../../../net/base/streams.ts'
import { requestedWait } from './registry-retries.ts'

/** A registry host and the path of an image on that host. */
export type Repository = Pick<ImageReference, 'domain' | 'path'>

export interface Descriptor {
  readonly digest: string
  readonly size: number
}

/** The size limit for manifests and image configurations. */
export const documentBytesMax = 4 * 1024 * 1024

/** Returns the short name of a repository, without Docker Hub's default prefix. */
export function nameOf({ domain, path }: Repository): string {
  return domain === 'docker.io' ? path.replace(/^library\//, '') : `${domain}/${path}`
}

/** Yields the chunks of a response body. Throws `unavailable` if the transfer is interrupted. */
export async function* readChunks(
  answer: IncomingMessage,
  domain: string,
): AsyncGenerator<Uint8Array> {
  try {
    yield* answer
  } catch (error) {
    const reason = `the connection to ${domain} was interrupted: ${reasonOf(error)}`
    throw new CodedError('unavailable', reason, { cause: error })
  }
}

/**
 * Reads a small body into memory. Returns an empty buffer if the response was destroyed. Throws
 * `too-large`.
 */
export async function readAll(
  answer: IncomingMessage,
  domain: string,
  bytesMax: number = documentBytesMax,
): Promise<Buffer> {
  if (answer.destroyed) return Buffer.alloc(0)
  return await readBytes(readChunks(answer, domain), {
    sizeMax: bytesMax,
    error: () =>
      new CodedError('too-large', `the registry's response exceeds the limit of ${bytesMax} bytes`),
  })
}

/** An error response from a registry. */
export interface ErrorResponse {
  readonly answer: IncomingMessage
  readonly bytes: Uint8Array
  /** The host that responded, which may be the target of a redirect. */
  readonly host: string
  /**
   * `refused` means that the credentials are invalid, as opposed to valid but lacking permission.
   */
  readonly login: 'none' | 'given' | 'refused'
}

/**
 * Converts an error response to an error with Docker's message. `name` is the requested tag or
 * digest. The code is `unauthenticated` for invalid credentials, `not-found` for a missing or
 * forbidden image, and `resource-exhausted` for a rate limit. Otherwise the code is `unavailable`,
 * and the error's detail contains the status.
 */
export function errorOfResponse(
  from: Repository,
  name: string,
  refused: ErrorResponse,
): CodedError {
  const { answer, host, login } = refused
  const status = answer.statusCode ?? 0
  const why = reasonIn(refused)
  const because = why === '' ? '' : `: ${why}`
  // OAuth reports an invalid refresh token with status 400 (RFC 6749, 5.2).
  const isBadGrant = status === 400 && Buffer.from(refused.bytes).includes('"invalid_grant"')
  if ((status === 401 || isBadGrant) && login === 'refused') {
    // Do not change the phrase "does not take the login". core/spec/pull-faults.ts matches it, and
    // so do older releases of Skep.
    const text = `${host} does not take the login${because || ': unauthorized'}: log in again`
    return new CodedError('unauthenticated', text)
  }
  if (status === 401 || status === 403) {
    const text = `pull access denied for ${nameOf(from)}, repository does not exist or may require 'docker login'`
    return new CodedError('not-found', text + because)
  }
  if (status === 404 && name !== '') {
    const reference = `${nameOf(from)}${name.includes(':') ? '@' : ':'}${name}`
    const text = `manifest for ${reference} not found: ${why || 'manifest unknown'}`
    return new CodedError('not-found', text)
  }
  if (status === 429) {
    const [wait, remedy] = [waitOf(answer), login === 'none' ? ', or log in' : '']
    const text = `the rate limit of ${host} was exceeded${because}; try again ${wait}${remedy}`
    return new CodedError('resource-exhausted', text)
  }
  return new CodedError('unavailable', `${host} responded with status ${status}${because}`, {
    detail: { status },
  })
}

/**
 * The maximum number of characters to show from a registry's error text. HTML pages are not shown.
 */
const reasonCharactersMax = 300

/**
 * Extracts the reason from a body of the form `{"errors":[{"code":"DENIED","message":"..."}]}` or
 * `{"details":"..."}`, or from plain text.
 */
function reasonIn({ answer, bytes }: ErrorResponse): string {
  const body = Buffer.from(bytes).toString('utf8').trim()
  const json = record(parseJson(body))
  const [error] = list(json['errors']).map(record)
  const code = text(error?.['code']).toLowerCase().replaceAll('_', ' ')
  const plain =
    /^[[{<]/.test(body) || /html/i.test(answer.headers['content-type'] ?? '') ? '' : body
  const places = [error?.['message'], json['details'], json['message'], json['error_description']]
  const said = places.map(text).find((each) => each !== '') ?? plain
  const parts = [code, said].filter((part) => part !== '')
  return sanitizeText(parts.join(': '), reasonCharactersMax)
}

/** Describes when to retry, such as "in 5m0s". */
function waitOf({ headers }: IncomingMessage): string {
  const { ms = 0, isExact } = requestedWait(headers) ?? {}
  if (ms === 0) return 'later'
  return `${isExact ? 'in' : 'within'} ${formatDuration(Math.ceil(ms / 1000) * nsPerSecond)}`
}

export function wrongDigest(from: Repository, wanted: string, found: string): CodedError {
  return new CodedError(
    'damaged-data',
    `${from.domain} sent ${found} instead of ${wanted} for ${nameOf(from)}: the data was corrupted or tampered with, in the registry or in transit`,
  )
}

export function oversizedBlobError(from: Repository, blob: Descriptor): CodedError {
  return new CodedError(
    'damaged-data',
    `${from.domain} sent more than the expected ${blob.size} bytes for ${blob.digest}`,
  )
}
