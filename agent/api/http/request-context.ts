// The context of a request: what a handler of any route gets, how it reads body and query, and how it
// answers.

import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Duplex } from 'node:stream'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { readJson as readJsonText } from '../../../core/base/json.ts'
import { untilAborted, withDeadline } from '../../../net/base/abort.ts'
import { readBytes } from '../../../net/base/streams.ts'
import { systemClock } from '../../base/clock.ts'

export interface RequestContext {
  readonly request: IncomingMessage
  readonly response: ServerResponse
  /** What stands for the `{...}` of the route's path, decoded, in order. */
  readonly params: readonly string[]
  readonly query: URLSearchParams
  /** Version asked for, or the newest offered. */
  readonly version: string
  /** Aborts when the client has gone. */
  readonly signal: AbortSignal
  /** The connection itself, of a client that wants to take it over (`Upgrade: tcp`). */
  readonly upgraded?: Duplex
}

/** Largest JSON body: a config of 1000 KiB in base64 fits twice over. */
export const bodyBytesMax = 4 * 1024 * 1024

/** How long a body of ours may take to arrive. (Bodies passed to the engine may take hours.) */
export const bodyTimeoutMs = 30_000

/** Answers with JSON. */
export function sendJson(
  call: Pick<RequestContext, 'response'>,
  status: number,
  value: unknown,
): void {
  sendJsonText(call, status, JSON.stringify(value))
}

/** Answers with JSON that is text already. */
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

/** Answers with a status and no body. */
export function sendNothing(call: Pick<RequestContext, 'response'>, status: 200 | 204 = 200): void {
  call.response.writeHead(status, status === 204 ? {} : { 'Content-Length': 0 })
  call.response.end()
}

/** Answers remarks where docker's client looks for nothing, and ours prints them; nothing if there are none. */
export function sendWarnings(call: RequestContext, warnings: readonly string[]): void {
  if (warnings.length === 0) sendNothing(call)
  else sendJson(call, 200, { Warnings: warnings })
}

/**
 * Reads a JSON body; an absent one is {}. Throws bad-request (type, syntax, too slow), too-large.
 */
export async function readJson(call: Pick<RequestContext, 'request'>): Promise<unknown> {
  return (await readBodyJson(call)).value
}

/** The same, and its bytes, for the engine to have them too. */
export async function readBodyJson(
  call: Pick<RequestContext, 'request'>,
): Promise<{ readonly value: unknown; readonly bytes: Buffer }> {
  const { headers } = call.request
  const isAbsent =
    headers['transfer-encoding'] === undefined && (headers['content-length'] ?? '0') === '0'
  checkContentType(headers['content-type'] ?? '', isAbsent)
  const bytes = await readBody(call)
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

/** Reads a body to its end. Throws too-large, bad-request if it comes too slowly or breaks off. */
export function readBody(
  { request }: Pick<RequestContext, 'request'>,
  bytesMax = bodyBytesMax,
): Promise<Buffer> {
  // A short body comes with its head: then all of it is here, and there is nobody to listen for.
  // Node hands it over before it says that the request is complete.
  const isHere =
    request.complete || request.readableLength === Number(request.headers['content-length'])
  if (isHere && request.readableLength <= bytesMax) {
    return Promise.resolve(request.read() ?? Buffer.alloc(0))
  }
  const tooLarge = (): Error =>
    new CodedError('too-large', `the request body is over the limit of ${bytesMax} bytes`)
  return withDeadline({ clock: systemClock, timeoutMs: bodyTimeoutMs }, async (deadline) => {
    // The connection must stay open after a failure, so that the client receives the error.
    const chunks = request.iterator({ destroyOnReturn: false })
    try {
      return await untilAborted(readBytes(chunks, { sizeMax: bytesMax, error: tooLarge }), deadline)
    } catch (error) {
      if (hasCode(error, 'too-large')) throw error
      const problem = deadline.aborted ? `did not arrive within ${bodyTimeoutMs} ms` : 'broke off'
      throw new CodedError('bad-request', `the request body ${problem}`)
    }
  })
}

/** A query flag as Docker reads it: anything but "", 0, no, false, none is true. */
export function isOn(call: Pick<RequestContext, 'query'>, name: string): boolean {
  const value = (call.query.get(name) ?? '').trim().toLowerCase()
  return !['', '0', 'no', 'false', 'none'].includes(value)
}

/** A strict flag (Go's ParseBool); absent is false. Throws bad-request. */
export function readFlag(call: Pick<RequestContext, 'query'>, name: string): boolean {
  const value = call.query.get(name) ?? ''
  if (['', '0', 'f', 'F', 'false', 'FALSE', 'False'].includes(value)) return false
  if (['1', 't', 'T', 'true', 'TRUE', 'True'].includes(value)) return true
  throw new CodedError('bad-request', `invalid value for ${name}: ${value}`)
}

/** `?version=` of an update: the version the client has read. Throws bad-request. */
export function readObjectVersion(call: RequestContext, kind: string): number {
  const value = call.query.get('version') ?? ''
  if (/^\d{1,15}$/.test(value)) return Number(value)
  throw new CodedError(
    'bad-request',
    `invalid ${kind} version '${value}': strconv.ParseUint: parsing ${JSON.stringify(value)}: invalid syntax`,
  )
}

/** The nth part of the path that the route leaves open. */
export function param(call: Pick<RequestContext, 'params'>, at = 0): string {
  return call.params[at] ?? ''
}
