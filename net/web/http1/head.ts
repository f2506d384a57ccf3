// Parses and formats HTTP/1.1 message heads (RFC 9112) as latin1 text.
//
// To prevent request smuggling, a request is rejected if two parsers could interpret it
// differently. A head is never forwarded verbatim. It is rewritten with a single, unambiguous
// indication of the body's length. A response is repaired where its meaning is clear, because the
// task has no other way to reach the client. The connection that carried a repaired head is not reused.

import { quote } from '../failure-log.ts'
import type { LocalResponse } from '../local-responses.ts'
import {
  type Fields,
  fieldsMax,
  type RequestHead,
  type ResponseHead,
  unknownLength,
  withoutFields,
} from '../message.ts'

/** The error response for a rejected request. */
export type Refusal = LocalResponse

export interface ReadRequest {
  readonly head: RequestHead
  /** True for HTTP/1.0, which supports neither chunked encoding nor interim responses. */
  readonly isOld: boolean
  readonly isLast: boolean
}

export interface ReadResponse {
  readonly head: ResponseHead
  readonly isChunked: boolean
  readonly isLast: boolean
}

const requestLine = /^([!#$%&'*+.^_`|~\w-]+) ([!"$-~]+) HTTP\/(\d\.\d)\r\n/
/** Also matches the targets that `encodeTarget` must rewrite. */
const looseRequestLine = /^([!#$%&'*+.^_`|~\w-]+) ([!-~\x80-\xff]+) HTTP\/(\d\.\d)\r\n/
const statusLine =
  /^HTTP\/(\d\.\d) +([1-9]\d\d)(?: +([!-~\x80-\xff][\t -~\x80-\xff]*)?| [^\n]*)?\r?\n/
const strictLines = /(?:[!#$%&'*+.^_`|~\w-]+:[\t -~\x80-\xff]*\r\n)*\r\n$/y
/** Responses may end lines with LF alone, as small servers and scripts do (RFC 9112, 2.2). */
const looseLines = /(?:[!#$%&'*+.^_`|~\w-]+:[\t -~\x80-\xff]*\r?\n)*\r?\n$/y
/** Matches a field line whose name may contain blanks or be followed by blanks. */
const repairableLine = /^([!#$%&'*+.^_`|~\w-][\t !#$%&'*+.^_`|~\w-]*):([\t -~\x80-\xff]*)$/
const absoluteTarget = /^(?:http|ws)(s?):\/\/([^/?]+)(.*)$/i
/** The longest registered method has 17 bytes. */
const methodBytesMax = 64
/**
 * Matches a host with an optional port. The host can be no longer than a DNS name with a trailing
 * dot. The limit saves memory, because each connection stores the host name.
 */
export const hostAndPort = /^(?:[\w.-]{1,254}|\[[\da-fA-F:.]{2,45}\])(?::\d{0,5})?$/
/**
 * Node's HTTP parser does not recognize "chunked" if a tab follows it. A task could therefore
 * disagree with the proxy about where the body ends, so such requests are rejected.
 */
const chunkedAndTab = /\ntransfer-encoding:[ \t]*chunked *\t/i
const decimal = /^0{0,32}\d{1,15}$/
const upgradeList = /^[\w.+/, -]{1,256}$/
/**
 * Longer header names are rejected, because some servers store the length of a header name in one
 * byte (CVE-2021-40346).
 */
const nameBytesMax = 255
/**
 * If a message head is longer than this, the strings that are extracted from it are copied. In V8,
 * a substring keeps its whole parent string in memory, and the memory budget for heads does not
 * count the parent string.
 */
const sharedTextMax = 8_192

/**
 * The header fields of a message, with the hop-by-hop and framing fields separated from the rest.
 */
class SortedFields {
  fields: string[] = []
  count = 0
  longestName = 0
  readonly hosts: string[] = []
  readonly lengths: string[] = []
  /**
   * The Transfer-Encoding values in lower case. The values of repeated fields are joined with
   * commas.
   */
  codings: string | undefined
  connection = ''
  upgrade = ''
  te = ''

  /** The lines must already have been validated. */
  constructor(text: string, from: number) {
    for (let at = from, end = text.indexOf('\n', at); end - at > 1; end = text.indexOf('\n', at)) {
      const colon = text.indexOf(':', at)
      this.#take(text.slice(at, colon), trimmed(text, colon + 1, end))
      at = end + 1
    }
    if (this.connection === '' || this.connection === 'keep-alive') return
    const named = new Set(listOf(this.connection))
    this.fields = withoutFields(this.fields, (name) => named.has(name))
  }

  #take(name: string, value: string): void {
    this.count += 1
    this.longestName = Math.max(this.longestName, name.length)
    switch (name.toLowerCase()) {
      case 'host':
        return void this.hosts.push(value)
      case 'content-length':
        return void this.lengths.push(value)
      case 'transfer-encoding':
        this.codings = `${this.codings === undefined ? '' : `${this.codings},`}${value.toLowerCase()}`
        return
      case 'connection':
        this.connection = joined(this.connection, value.toLowerCase())
        return
      case 'upgrade':
        this.upgrade = joined(this.upgrade, value)
        return
      case 'te':
        this.te = joined(this.te, value.toLowerCase())
        return
      case 'keep-alive':
      case 'proxy-connection':
      case 'http2-settings':
        return
      default:
        this.fields.push(name, value)
    }
  }

  asks(option: string): boolean {
    return (
      this.connection === option ||
      (this.connection !== '' && listOf(this.connection).includes(option))
    )
  }
}

/** Parses a request head. `text` must be the complete head, including the empty line. */
export function readRequestHead(text: string): ReadRequest | Refusal {
  const plain = requestLine.exec(text)
  const [line, method = '', rawTarget = '', version = ''] =
    plain ?? looseRequestLine.exec(text) ?? []
  if (line === undefined) return readBareLines(text)
  if (!version.startsWith('1')) {
    return {
      status: 505,
      text: `HTTP/${version} is not supported on this connection: use HTTP/1.1`,
    }
  }
  if (!isForwardable(method)) return { status: 501, text: 'this method is not supported' }
  strictLines.lastIndex = line.length
  if (!strictLines.test(text))
    return bad('each header must be NAME: VALUE on one line that ends with CRLF')
  const sorted = new SortedFields(text, line.length)
  if (sorted.count > fieldsMax) {
    return { status: 431, text: `${sorted.count} headers exceed the limit of ${fieldsMax}` }
  }
  if (sorted.longestName > nameBytesMax)
    return bad(`a header name has more than ${nameBytesMax} bytes`)
  const isOld = version === '1.0'
  let target = plain === null ? encodeTarget(rawTarget) : rawTarget
  if (target === undefined) return bad('the path contains "#"; encode it as %23')
  // HTTP/1.0 does not require Host if the target names the host.
  let host = sorted.hosts[0] ?? (isOld ? absoluteTarget.exec(target)?.[2] : undefined)
  if (host === undefined || sorted.hosts.length > 1 || !hostAndPort.test(host))
    return bad('exactly one valid Host header is required')
  if (target.charCodeAt(0) !== 0x2f && (target !== '*' || method !== 'OPTIONS')) {
    const split = splitAbsoluteTarget(target, host)
    if (split === undefined) return bad('the target is not a path on the host in the Host header')
    host = split.authority
    target = split.path
  }
  const length = requestLength(sorted, isOld)
  if (typeof length !== 'number') return length
  if (length === unknownLength && chunkedAndTab.test(text)) return bad('a tab follows "chunked"')
  const takesTrailers = sorted.te !== '' && listOf(sorted.te).includes('trailers')
  const upgrade = isOld ? undefined : upgradeOf(sorted)
  const fields = withOneCookie(sorted.fields)
  const head = { method, target, authority: host, fields, length, takesTrailers, upgrade }
  return {
    head: text.length > sharedTextMax ? structuredClone(head) : head,
    isOld,
    isLast: sorted.asks('close') || (isOld && !sorted.asks('keep-alive')),
  }
}

/**
 * Parses a head in which all lines end with LF alone (RFC 9112, 2.2), as in requests from scripts
 * and small devices. A head with both kinds of line endings is rejected, because a load balancer in
 * front of this proxy could see different lines in it. The connection is not reused.
 */
function readBareLines(text: string): ReadRequest | Refusal {
  if (text.includes('\r')) return bad('the first line is not METHOD TARGET HTTP/1.1')
  const read = readRequestHead(text.replaceAll('\n', '\r\n'))
  return 'status' in read ? read : { ...read, isLast: true }
}

/**
 * Reports whether requests with this method are sent to tasks. CONNECT is excluded, because this is
 * not a forward proxy. PRI is excluded, because a task could take it for the start of HTTP/2.
 * "head" in another case is excluded, because the task and the proxy could disagree about whether
 * the response has a body.
 */
export function isForwardable(method: string): boolean {
  if (method === 'GET' || method === 'HEAD') return true
  return method.length <= methodBytesMax && !/^(?:connect|pri|head)$/i.test(method)
}

/**
 * Percent-encodes the bytes beyond ASCII, and "#" in the query. Returns undefined if the path
 * contains "#", because servers disagree about where such a path ends (CVE-2023-45539).
 */
export function encodeTarget(target: string): string | undefined {
  if (/^[^?#]*#/.test(target)) return undefined
  return target.replaceAll(/[^!"$-~]/g, (byte) => {
    return `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`
  })
}

/**
 * Splits a target in absolute form (RFC 9112, 3.2.2). The target must have the same host name as the
 * Host header, because a load balancer in front of this proxy may have checked only one of them.
 */
function splitAbsoluteTarget(
  target: string,
  host: string,
): { readonly authority: string; readonly path: string } | undefined {
  const [, secure, named = '', rest = ''] = absoluteTarget.exec(target) ?? []
  if (!hostAndPort.test(named)) return undefined
  const isSameWithout = (port: RegExp): boolean =>
    named.replace(port, '').toLowerCase() === host.replace(port, '').toLowerCase()
  if (!isSameWithout(/:\d*$/)) return undefined
  const authority = isSameWithout(secure === '' ? /:(?:80)?$/ : /:(?:443)?$/) ? host : named
  return { authority, path: rest.startsWith('/') ? rest : `/${rest}` }
}

function requestLength({ lengths, codings }: SortedFields, isOld: boolean): number | Refusal {
  const [length = '0'] = lengths
  // Identical Content-Length fields count as one (RFC 9110, 8.6).
  if (codings === undefined ? lengths.length > 1 && new Set(lengths).size > 1 : lengths.length > 0)
    return bad('the body length is specified more than once')
  if (codings === undefined)
    return decimal.test(length) ? Number(length) : bad('Content-Length is not a number')
  if (isOld) return bad('HTTP/1.0 does not support Transfer-Encoding')
  return codings === 'chunked' ? unknownLength : bad('Transfer-Encoding must be "chunked"')
}

/**
 * Returns the protocol in the Upgrade header if that protocol is permitted. Cleartext HTTP/2 (h2c,
 * and drafts such as h2c-14) is not permitted. After such an upgrade, the client could send any
 * request to the task and bypass the proxy's routes.
 */
function upgradeOf(sorted: SortedFields): string | undefined {
  const { upgrade } = sorted
  if (upgrade === '' || !sorted.asks('upgrade') || !upgradeList.test(upgrade)) return undefined
  return /h2c|(?:^|[ ,])(?:h2|http|tls)\b/i.test(upgrade) ? undefined : upgrade
}

function withOneCookie(fields: string[]): Fields {
  let first = -1
  for (let at = 0; at < fields.length; at += 2) {
    const name = fields[at] ?? ''
    if (name.length !== 6 || name.toLowerCase() !== 'cookie') continue
    if (first < 0) first = at
    else {
      fields[first + 1] += `; ${fields.splice(at, 2)[1]}`
      at -= 2
    }
  }
  return fields
}

/** Parses a response head. If the head is not a valid response to the request, returns the reason. */
export function readResponseHead(
  text: string,
  request: Pick<RequestHead, 'method' | 'upgrade'>,
): ReadResponse | string {
  const [line, version = '', code, reason = ''] = statusLine.exec(text) ?? []
  if (line === undefined) return describeStatusLine(text)
  looseLines.lastIndex = line.length
  const isRepaired = !looseLines.test(text)
  const sorted = isRepaired
    ? repairFields(text.slice(line.length))
    : new SortedFields(text, line.length)
  if (typeof sorted === 'string') return sorted
  const { fields, lengths, codings } = sorted
  const status = Number(code)
  const [stated] = lengths
  const isChunked = codings !== undefined && codings !== 'identity'
  if (isChunked && codings !== 'chunked')
    return `the response has the unsupported Transfer-Encoding ${quote(codings)}`
  if (lengths.some((one) => one !== stated || !decimal.test(one)))
    return `the response has the invalid Content-Length ${quote(lengths.join(', '))}`
  if (status === 101) {
    if (request.upgrade === undefined) return 'the task switched protocols without being asked to'
    if (sorted.upgrade === '') return 'the response has status 101, but no Upgrade header'
    fields.push('Upgrade', sorted.upgrade)
    return {
      head: { status, reason, fields, length: unknownLength },
      isChunked: false,
      isLast: true,
    }
  }
  const isEmpty = status < 200 || status === 204 || status === 304 || request.method === 'HEAD'
  const hasLength = stated !== undefined && !isChunked && status >= 200 && status !== 204
  if (hasLength) fields.push('Content-Length', stated)
  const length = isEmpty ? 0 : hasLength ? Number(stated) : unknownLength
  const isUnclear = isChunked ? stated !== undefined : length === unknownLength
  const isClosing = sorted.asks('close') || (version < '1.1' && !sorted.asks('keep-alive'))
  const isLast = isUnclear || isRepaired || isClosing
  return { head: { status, reason, fields, length }, isChunked: isChunked && !isEmpty, isLast }
}

/** Describes the first line of data that is not an HTTP response. */
export function describeStatusLine(text: string): string {
  return `the response begins with the invalid status line ${quote(text.split(/\r?\n/, 1)[0] ?? '')}`
}

/**
 * Parses the field lines of a response that are not quite valid. Folded lines are joined (RFC 9112,
 * 5.2), blanks before the colon are removed (5.1), and fields with a blank inside the name are
 * dropped. If a line cannot be repaired, returns the reason.
 */
function repairFields(text: string): SortedFields | string {
  let repaired = ''
  for (const line of text.replaceAll(/\r?\n[ \t]+/g, ' ').split(/\r?\n/)) {
    if (line === '') continue
    const [, padded, value] = repairableLine.exec(line) ?? []
    if (padded === undefined) return `the response has the invalid header line ${quote(line)}`
    const name = padded.trimEnd()
    if (!/[ \t]/.test(name)) repaired += `${name}:${value}\r\n`
  }
  return new SortedFields(`${repaired}\r\n`, 0)
}

/**
 * Parses the trailers of a response, and drops those that concern the connection or the body's
 * length. If the trailers are malformed, returns the reason.
 */
export function readResponseTrailers(text: string): Fields | string {
  const sorted = repairFields(text)
  return typeof sorted === 'string' ? sorted : sorted.fields
}

/**
 * Parses a request's trailer lines after the last chunk, including the empty line. Returns undefined if
 * they are malformed or contain a field that determines the body's length, such as Content-Length.
 */
export function readTrailers(text: string): Fields | undefined {
  strictLines.lastIndex = 0
  if (!strictLines.test(text)) return undefined
  const { fields, count } = new SortedFields(text, 0)
  return count <= fieldsMax && count * 2 === fields.length ? fields : undefined
}

export function formatRequestHead(head: RequestHead): string {
  const { method, target, length, upgrade } = head
  const start = `${method} ${target} HTTP/1.1\r\nHost: ${head.authority}\r\n`
  let end = ''
  if (length === unknownLength) end = 'Transfer-Encoding: chunked\r\n'
  else if (length > 0 || (method !== 'GET' && method !== 'HEAD'))
    end = `Content-Length: ${length}\r\n`
  if (upgrade !== undefined) end += `Connection: Upgrade\r\nUpgrade: ${upgrade}\r\n`
  else if (head.takesTrailers) end += 'Connection: TE\r\nTE: trailers\r\n'
  return `${start}${formatFields(head.fields)}${end}\r\n`
}

/**
 * Formats a response head. `framing` contains the complete header lines about the connection and
 * the body's length.
 */
export function formatResponseHead(
  { status, reason, fields }: ResponseHead,
  framing: string,
): string {
  return `HTTP/1.1 ${status} ${reason}\r\n${formatFields(fields)}${framing}\r\n`
}

export function formatFields(fields: Fields): string {
  let text = ''
  for (let at = 0; at < fields.length; at += 2) text += `${fields[at]}: ${fields[at + 1]}\r\n`
  return text
}

function bad(why: string): Refusal {
  return { status: 400, text: `bad request: ${why}` }
}

/** Returns a substring without the surrounding spaces, tabs and carriage return. */
export function trimmed(text: string, from: number, to: number): string {
  let [start, end] = [from, to]
  while (start < end && text.charCodeAt(start) <= 0x20) start++
  while (end > start && text.charCodeAt(end - 1) <= 0x20) end--
  return text.slice(start, end)
}

function joined(list: string, more: string): string {
  return list === '' ? more : `${list},${more}`
}

function listOf(text: string): readonly string[] {
  return text.split(',').map((item) => trimmed(item, 0, item.length))
}
