// Parses and formats HTTP/1.1 message heads (RFC 9112) as latin1 text.
//
// To prevent request smuggling, a request is rejected if two parsers could interpret it
// differently. A head is never forwarded verbatim. It is rewritten with a single, unambiguous
// indication of the body's length.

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

/**
 * The HTTP methods of Node's parser llhttp. CONNECT is excluded, because this is not a forward
 * proxy.
 */
export const methods: ReadonlySet<string> = new Set(
  [
    'GET HEAD POST PUT DELETE OPTIONS PATCH QUERY TRACE PURGE LINK UNLINK SOURCE',
    'ACL BIND CHECKOUT COPY LOCK MERGE MKACTIVITY MKCALENDAR MKCOL MOVE PROPFIND PROPPATCH REBIND REPORT',
    'SEARCH UNBIND UNLOCK M-SEARCH NOTIFY SUBSCRIBE UNSUBSCRIBE',
  ].flatMap((line) => line.split(' ')),
)

const requestLine = /^([A-Za-z_-]+) ([!"$-~]+) HTTP\/(\d\.\d)\r\n/
const statusLine = /^HTTP\/1\.([01]) ([1-9]\d\d)(?: ([\t -~\x80-\xff]*))?\r?\n/
const strictLines = /(?:[!#$%&'*+.^_`|~\w-]+:[\t -~\x80-\xff]*\r\n)*\r\n$/y
/** Responses may end lines with LF alone, as small servers and scripts do (RFC 9112, 2.2). */
const looseLines = /(?:[!#$%&'*+.^_`|~\w-]+:[\t -~\x80-\xff]*\r?\n)*\r?\n$/y
const absoluteTarget = /^https?:\/\/([^/?]+)(.*)$/i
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
const decimal = /^\d{1,15}$/
const upgradeToken = /^[\w.-]{1,64}(?:\/[\w.-]{1,64})?$/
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
  const [line, method = '', rawTarget = '', version] = requestLine.exec(text) ?? []
  if (line === undefined) return bad('the first line is not METHOD TARGET HTTP/1.1')
  if (version !== '1.1' && version !== '1.0') {
    return {
      status: 505,
      text: `HTTP/${version} is not supported on this connection: use HTTP/1.1`,
    }
  }
  if (!methods.has(method)) return { status: 501, text: 'this method is not supported' }
  strictLines.lastIndex = line.length
  if (!strictLines.test(text))
    return bad('each header must be NAME: VALUE on one line that ends with CRLF')
  const sorted = new SortedFields(text, line.length)
  if (sorted.count > fieldsMax) {
    return { status: 431, text: `${sorted.count} headers exceed the limit of ${fieldsMax}` }
  }
  if (sorted.longestName > nameBytesMax)
    return bad(`a header name has more than ${nameBytesMax} bytes`)
  const [host = ''] = sorted.hosts
  if (sorted.hosts.length !== 1 || !hostAndPort.test(host))
    return bad('exactly one valid Host header is required')
  const target = originForm({ method, target: rawTarget, host })
  if (target === undefined) return bad('the target is not a path on the host in the Host header')
  const isOld = version === '1.0'
  const length = requestLength(sorted, isOld)
  if (typeof length !== 'number') return length
  if (length === unknownLength && chunkedAndTab.test(text)) return bad('a tab follows "chunked"')
  const takesTrailers = sorted.te !== '' && listOf(sorted.te).includes('trailers')
  const upgrade = isOld || length !== 0 ? undefined : upgradeOf(sorted)
  const fields = withOneCookie(sorted.fields)
  const head = { method, target, authority: host, fields, length, takesTrailers, upgrade }
  return {
    head: text.length > sharedTextMax ? structuredClone(head) : head,
    isOld,
    isLast: sorted.asks('close') || (isOld && !sorted.asks('keep-alive')),
  }
}

function originForm(line: { method: string; target: string; host: string }): string | undefined {
  const { method, target, host } = line
  if (target.charCodeAt(0) === 0x2f || (target === '*' && method === 'OPTIONS')) return target
  const [, named, rest = ''] = absoluteTarget.exec(target) ?? []
  const isPlain = named !== undefined && !named.includes('_')
  if (!isPlain || named.toLowerCase() !== host.toLowerCase()) return undefined
  return rest.startsWith('/') ? rest : `/${rest}`
}

function requestLength({ lengths, codings }: SortedFields, isOld: boolean): number | Refusal {
  const [length = '0'] = lengths
  if (lengths.length + (codings === undefined ? 0 : 1) > 1)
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
  if (upgrade === '' || !sorted.asks('upgrade') || !upgradeToken.test(upgrade)) return undefined
  return /h2c|^(?:h2|http|tls)\b/i.test(upgrade) ? undefined : upgrade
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

/** Parses a response head. Returns undefined if it is not a valid response to the request. */
export function readResponseHead(
  text: string,
  request: Pick<RequestHead, 'method' | 'upgrade'>,
): ReadResponse | undefined {
  const [line, minor, code, reason = ''] = statusLine.exec(text) ?? []
  if (line === undefined) return undefined
  looseLines.lastIndex = line.length
  if (!looseLines.test(text)) return undefined
  const sorted = new SortedFields(text, line.length)
  const { fields, lengths, codings } = sorted
  const status = Number(code)
  const [stated] = lengths
  const isChunked = codings !== undefined
  if (isChunked && codings !== 'chunked') return undefined
  if (lengths.some((one) => one !== stated || !decimal.test(one))) return undefined
  if (status === 101) {
    if (request.upgrade === undefined || sorted.upgrade === '') return undefined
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
  const isLast = isUnclear || sorted.asks('close') || (minor === '0' && !sorted.asks('keep-alive'))
  return { head: { status, reason, fields, length }, isChunked: isChunked && !isEmpty, isLast }
}

/**
 * Parses the trailer lines after the last chunk, including the empty line. Returns undefined if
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
function trimmed(text: string, from: number, to: number): string {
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
