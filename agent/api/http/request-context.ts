// Defines the context that every route handler receives, and the helpers that read requests and
// send responses.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { readJson as readJsonText } from '../../../core/base/json.ts'
import { JsonBounds } from '../../../core/base/json-bounds.ts'
import { limits } from '../../../core/base/limits.ts'
import { record } from '../../../core/base/loose-json.ts'
import { sanitizeFields, sanitizeLines } from '../../../core/base/text.ts'
import { untilAborted, withDeadline } from '../../../net/base/abort.ts'
import { systemClock } from '../../base/clock.ts'
import { pathOf } from './version.ts'

export interface RequestContext {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** The decoded values of the `{...}` placeholders in the route's path, in order. */
  readonly params: readonly string[]
  /** See `parseQuery` for the meaning of empty parameters. */
  readonly query: URLSearchParams
  /** The API version that the client requested, or the default version. */
  readonly version: string
  /** Aborts when the client disconnects. */
  readonly signal: AbortSignal
  /** The underlying connection. It is set only if the client requested `Upgrade: tcp`. */
  readonly upgraded?: Duplex
}

/**
 * The timeout for request bodies that the agent reads itself. It does not apply to bodies that are
 * forwarded to the engine, because those uploads can take hours.
 */
const bodyTimeoutMs = 30_000

/** Sends a JSON response. */
export function sendJson(
  call: Pick<RequestContext, 'response'>,
  status: number,
  value: unknown,
): void {
  sendJsonText(call, status, JSON.stringify(withPrintableMessages(value)))
}

/** Docker's CLI writes these fields of a response to its terminal unchanged. */
const messageFields: readonly string[] = ['message', 'Warning', 'Warnings']

function withPrintableMessages(value: unknown): unknown {
  const fields = record(value)
  const messages = messageFields
    .filter((name) => fields[name] !== undefined)
    .map((name) => [name, sanitizeFields(fields[name], sanitizeLines)])
  return messages.length === 0 ? value : { ...fields, ...Object.fromEntries(messages) }
}

/** Sends a response whose JSON is already serialized. */
export function sendJsonText(
  call: Pick<RequestContext, 'response'>,
  status: number,
  json: string,
): void {
  const body = `${json}\n`
  call.response.writeHead(status, {
    'Content-Type': 'application/json',
    'Content-Length': Buffer.byteLength(body),
  })
  call.response.end(body)
}

/** Sends a response without a body. */
export function sendNothing(call: Pick<RequestContext, 'response'>, status: 200 | 204 = 200): void {
  call.response.writeHead(status, status === 204 ? {} : { 'Content-Length': 0 })
  call.response.end()
}

/**
 * Sends warnings, or an empty response if there are none. Docker's client ignores this body, but
 * Skep's client prints it.
 */
export function sendWarnings(
  call: RequestContext,
  warnings: readonly string[],
  emptyStatus: 200 | 204 = 200,
): void {
  if (warnings.length === 0) sendNothing(call, emptyStatus)
  else sendJson(call, 200, { Warnings: warnings })
}

/**
 * Reads a JSON body, and returns {} if there is no body. Throws `too-large`, or `bad-request` for a
 * wrong content type, invalid JSON or a timeout.
 */
export async function readJson(call: Pick<RequestContext, 'request'>): Promise<unknown> {
  return (await readBodyJson(call)).value
}

/** Works like `readJson`, for a route that takes a few short values and has no schema to bound them. */
export async function readSettings(call: Pick<RequestContext, 'request'>): Promise<unknown> {
  return (await readBodyJson(call, limits.settingsBytesMax)).value
}

/**
 * Works like `readJson`, but also returns the raw bytes so that they can be forwarded to the
 * engine.
 */
export async function readBodyJson(
  call: Pick<RequestContext, 'request'>,
  bytesMax: number = limits.requestBytesMax,
): Promise<{ readonly value: unknown; readonly bytes: Buffer }> {
  const { headers } = call.request
  const isAbsent =
    headers['transfer-encoding'] === undefined && (headers['content-length'] ?? '0') === '0'
  checkContentType(headers['content-type'] ?? '', isAbsent)
  const bytes = await readJsonBytes(call, bytesMax)
  const text = bytes.toString('utf8')
  if (isAbsent) return { value: {}, bytes }
  if (text.trim() === '') {
    throw new CodedError('bad-request', 'invalid JSON: got EOF while reading request body')
  }
  try {
    return { value: readJsonText(text), bytes }
  } catch (error) {
    throw new CodedError('bad-request', `invalid JSON: ${(error as Error).message}`)
  }
}

function checkContentType(type: string, isAbsent: boolean): void {
  if (type === '' && isAbsent) return
  if (!/^[^/;\s]+\/[^/;\s]+\s*(;|$)/.test(type)) {
    throw new CodedError('bad-request', `malformed Content-Type header (${type})`)
  }
  if (type.split(';')[0]?.trim().toLowerCase() !== 'application/json') {
    throw new CodedError(
      'bad-request',
      `unsupported Content-Type header (${type}): must be 'application/json'`,
    )
  }
}

/** Reads a body that is safe to parse as JSON. Throws as soon as the body has passed a limit. */
export function readJsonBytes(
  call: Pick<RequestContext, 'request'>,
  bytesMax?: number,
): Promise<Buffer> {
  return readBody(call, bytesMax, new JsonBounds(limits.requestValuesMax))
}

/**
 * Reads the whole body. Throws `too-large`, or `bad-request` if the body arrives too slowly or is
 * truncated.
 */
export async function readBody(
  { request }: Pick<RequestContext, 'request'>,
  bytesMax: number = limits.requestBytesMax,
  bounds?: JsonBounds,
): Promise<Buffer> {
  // A short body arrives together with the headers and can be returned without waiting. Node may
  // have buffered the whole body but not yet set `request.complete`. The body therefore also counts
  // as complete if the buffered length equals Content-Length.
  const isHere =
    request.complete || request.readableLength === Number(request.headers['content-length'])
  if (isHere && request.readableLength <= bytesMax) {
    // Without a size, `read` returns only the first of the buffered chunks.
    const body: Buffer = request.read(request.readableLength) ?? Buffer.alloc(0)
    bounds?.check(body)
    return body
  }
  return withDeadline({ clock: systemClock, timeoutMs: bodyTimeoutMs }, async (deadline) => {
    try {
      return await untilAborted(receiveBody(request, bytesMax, bounds), deadline)
    } catch (error) {
      if (hasCode(error, 'too-large', 'bad-request')) throw error
      const problem = deadline.aborted
        ? `did not arrive within ${bodyTimeoutMs} ms`
        : 'was truncated'
      throw new CodedError('bad-request', `the request body ${problem}`)
    }
  })
}

async function receiveBody(
  request: IncomingMessage,
  bytesMax: number,
  bounds: JsonBounds | undefined,
): Promise<Buffer> {
  const checkSize = (sizeBytes: number): void => {
    if (sizeBytes <= bytesMax) return
    const text = `the request body has at least ${sizeBytes} bytes, which is over the limit of ${bytesMax} bytes: split it into smaller objects or stacks`
    throw new CodedError('too-large', text)
  }
  const announcedBytes = Number(request.headers['content-length'] ?? 0)
  checkSize(announcedBytes)
  // The pages of the buffer take memory only when they are written.
  let [body, length] = [Buffer.allocUnsafe(announcedBytes), 0]
  // The connection must stay open after a failure, so that the client receives the error.
  const chunks: AsyncIterable<Buffer> = request.iterator({ destroyOnReturn: false })
  for await (const chunk of chunks) {
    const end = length + chunk.length
    checkSize(end)
    if (end > body.length) body = Buffer.concat([body], Math.min(2 * end, bytesMax))
    length += chunk.copy(body, length)
    bounds?.check(body.subarray(0, length))
  }
  return body.subarray(0, length)
}

/**
 * Parses the query of a URL that has no version prefix. Some of Docker's clients send every
 * parameter, and Docker treats an empty one as absent. The exception is `stream`, which is false if
 * it is empty. The routes under /skep keep empty values, so that a script with an unset variable gets
 * an error instead of, for example, the latest backup.
 */
export function parseQuery(url: string): URLSearchParams {
  const query = new URLSearchParams(url.slice(pathOf(url).length))
  if (url.startsWith('/skep/')) return query
  return new URLSearchParams(
    [...query].filter(([name, value]) => value !== '' || name === 'stream'),
  )
}

/**
 * Parses a boolean query parameter as Docker does. Every value except "", 0, no, false and none is
 * true.
 */
export function isOn(call: Pick<RequestContext, 'query'>, name: string): boolean {
  const value = (call.query.get(name) ?? '').trim().toLowerCase()
  return !['', '0', 'no', 'false', 'none'].includes(value)
}

/**
 * Parses a boolean query parameter strictly, like Go's ParseBool. The default is false. Throws
 * `bad-request`.
 */
export function readFlag(call: Pick<RequestContext, 'query'>, name: string): boolean {
  const value = call.query.get(name) ?? ''
  if (['', '0', 'f', 'F', 'false', 'FALSE', 'False'].includes(value)) return false
  if (['1', 't', 'T', 'true', 'TRUE', 'True'].includes(value)) return true
  throw new CodedError('bad-request', `invalid value for ${name}: ${value}`)
}

/**
 * Parses `?version=`, the object version on which the client based its update. Throws `bad-request`.
 */
export function readObjectVersion(call: RequestContext, kind: string): number {
  const value = call.query.get('version') ?? ''
  if (/^\d{1,15}$/.test(value)) return Number(value)
  throw new CodedError(
    'bad-request',
    `invalid ${kind} version '${value}': strconv.ParseUint: parsing ${JSON.stringify(value)}: invalid syntax`,
  )
}

/** Returns the value of the path placeholder with index `at`. */
export function param(call: Pick<RequestContext, 'params'>, at = 0): string {
  return call.params[at] ?? ''
}

/**
 * Converts a Unix time in seconds, which may have a fraction, to milliseconds. Throws `bad-request`.
 */
export function readTime(call: Pick<RequestContext, 'query'>, name: string): number | undefined {
  const text = call.query.get(name) ?? ''
  if (text === '') return undefined
  const match = /^(-?\d{1,12})(?:\.(\d{0,20}))?$/.exec(text)
  if (match === null) {
    throw new CodedError(
      'bad-request',
      `invalid value for '${name}': invalid timestamp ${JSON.stringify(text)}: want seconds.nanoseconds`,
    )
  }
  return Number(match[1]) * 1000 + Number(`0.${match[2] || '0'}`) * 1000
}
