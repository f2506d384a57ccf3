// Parses the `skep.host.*` labels that add a guard or another feature to a service's routes. The
// validators for single networks, headers and URLs are also used for Traefik and Caddy labels.
// Every function throws `invalid-argument` for invalid input.
//
//   skep.host.auth              secret:NAME
//   skep.host.allow             ADDRESS | CIDR, ...
//   skep.host.forward-auth      URL [HEADER, ...]
//   skep.host.request-headers   NAME: [VALUE] || ...
//   skep.host.response-headers  NAME: [VALUE] || ...
//   skep.host.hsts              false | true | DURATION [includeSubDomains] [preload]
//   skep.host.sticky            false | true | COOKIE
//   skep.host.log               false | true
//   skep.host.compress          false | true | gzip

import { formatCidr, ipBits, parseCidr, parseIp, subnetOf } from '../../base/address.ts'
import { CodedError } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import { encodeText, sanitizeText } from '../../base/text.ts'
import { nsPerSecond, parseDuration } from '../../base/time.ts'
import type { FixedHeader, ForwardAuth, HostRoute, Middleware, StickyCookie } from './host-route.ts'

export const hostAuthLabel = 'skep.host.auth'

export const middlewareLimits = {
  /** Each request is compared with every network of the allow list. */
  networksMax: 1_000,
  /** Many servers reject a message with more than 100 headers. */
  headersMax: 50,
  /** Many servers reject a header that is longer than 8 kB. */
  headerBytesMax: 8_000,
  /** This leaves most of the 64 kB of a message's head to the client and the task. */
  headersBytesMax: 16_000,
  /** A node receives all of its routes and certificates in one message of at most 8 MiB. */
  clusterBytesMax: 1_000_000,
  urlCharactersMax: 2_000,
  cookieNameCharactersMax: 100,
} as const

type Settings = Middleware & Pick<HostRoute, 'authSecret'>

/** Maps each label to its parser. The second argument holds the results of the earlier parsers. */
export const middlewareReaders: Readonly<
  Record<string, (text: string, before?: Settings) => Settings>
> = {
  [hostAuthLabel]: (text) => ({ authSecret: readAuthSecret(text) }),
  'skep.host.allow': (text) => ({ allowedNetworks: readNetworks(wordsOf(text)) }),
  'skep.host.forward-auth': (text) => {
    const [, url = '', headers = ''] = /^\s*(\S*)(.*)$/s.exec(text) ?? []
    return { forwardAuth: readForwardAuth(url, wordsOf(headers)) }
  },
  'skep.host.request-headers': (text) => ({ requestHeaders: readHeaderList(text, 'request') }),
  'skep.host.response-headers': (text) => ({ responseHeaders: readHeaderList(text, 'response') }),
  'skep.host.hsts': (text, { responseHeaders = [] } = {}) => {
    if (text === 'false') return {}
    const hsts = { name: hstsHeader, value: readHsts(text), isHttpsOnly: true }
    return { responseHeaders: [...responseHeaders.filter((header) => !isHsts(header)), hsts] }
  },
  'skep.host.sticky': (text) => (text === 'false' ? {} : { stickyCookie: readSticky(text) }),
  'skep.host.log': (text) => (readSwitch(text, ['true']) ? { isLogged: true } : {}),
  'skep.host.compress': (text) =>
    readSwitch(text, ['true', 'gzip']) ? { isCompressed: true } : {},
}

/** Returns the features that a route uses. Each is named after the last part of its label. */
export function featuresOf(route: Settings): readonly string[] {
  const { responseHeaders = [] } = route
  const isUsed = {
    allow: route.allowedNetworks !== undefined,
    auth: (route.basicAuth ?? route.authSecret) !== undefined,
    'forward-auth': route.forwardAuth !== undefined,
    'request-headers': route.requestHeaders !== undefined,
    'response-headers': !responseHeaders.every(isHsts),
    hsts: responseHeaders.some(isHsts),
    sticky: route.stickyCookie !== undefined,
    log: route.isLogged === true,
    compress: route.isCompressed === true,
  }
  return Object.entries(isUsed).flatMap(([name, isSo]) => (isSo ? [name] : []))
}

/** The error does not repeat the value, which may be a password or a hash. */
function readAuthSecret(text: string): string {
  const [, name] = /^secret:([\w.-]+)$/.exec(text.trim()) ?? []
  if (name !== undefined) return name
  throw invalid(
    'the value must be secret:NAME, where the secret holds an htpasswd file; create one with "htpasswd -nB USER | agent secret create NAME -"',
  )
}

/** Converts addresses and networks to CIDR notation without host bits, and removes duplicates. */
export function readNetworks(items: readonly string[]): readonly string[] {
  if (items.length === 0 || items.length > middlewareLimits.networksMax) {
    throw invalid(
      `the list has ${items.length} addresses, but must have 1 to ${middlewareLimits.networksMax}`,
    )
  }
  const networks = items.map((item) => {
    const ip = parseIp(item)
    const cidr = ip === undefined ? parseCidr(item) : { ip, prefix: ipBits(ip.version) }
    if (cidr !== undefined) return formatCidr(subnetOf(cidr))
    throw invalid(
      `${quoted(item)} is not an IP address or a network such as 192.168.1.0/24 or fd00::/8`,
    )
  })
  return [...new Set(networks)]
}

/** Validates the URL of an authentication server and the headers to copy from its response. */
export function readForwardAuth(url: string, headers: readonly string[]): ForwardAuth {
  const { urlCharactersMax } = middlewareLimits
  if (url.length > urlCharactersMax)
    throw invalid(`the URL has ${url.length} characters, but the limit is ${urlCharactersMax}`)
  if (/^[^/]*(?:\/\/)?[^/?#]*@/.test(url))
    throw invalid('the URL must not contain a user name or a password')
  const [, host = '', port = '80'] =
    /^https?:\/\/([\w.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?(?:[/?][!"$-~]*)?$/i.exec(url) ?? []
  // A host whose last label is a number is an IPv4 address (WHATWG URL, 3.5).
  const isAddress = /^\[|(?:^|\.)(?:\d+|0x[\da-f]*)\.?$/i.test(host)
  const isHost = isAddress
    ? parseIp(host.replace(/^\[(.*:.*)\]$/, '$1')) !== undefined
    : /^[\w-]+(?:\.[\w-]+)*\.?$/.test(host)
  if (!isHost || Number(port) < 1 || Number(port) > limits.portMax) {
    throw invalid('the address is not an HTTP or HTTPS URL such as http://auth:9091/verify')
  }
  checkHeaderCount(headers.length)
  for (const name of headers) checkHeaderName(name, 'request')
  return { url, copiedHeaders: [...new Set(headers.map((name) => name.toLowerCase()))] }
}

export type HeaderSide = 'request' | 'response'

/** The characters of a header name or a cookie name (RFC 9110, 5.6.2). */
const token = /^[\w!#$%&'*+.^`|~-]+$/

/** The headers that frame a message or apply to a single connection (RFC 9110, 7.6.1). */
const connectionHeaders: readonly string[] = [
  'connection',
  'content-length',
  'expect',
  'http2-settings',
  'keep-alive',
  'proxy-connection',
  'te',
  'trailer',
  'transfer-encoding',
  'upgrade',
]

function readHeaderList(text: string, side: HeaderSide): readonly FixedHeader[] {
  const items = text.split(/\r?\n|\|\|/).filter((item) => item.trim() !== '')
  if (items.length === 0) throw invalid('the value must list headers such as "X-Name: value"')
  const headers = items.map((item, at) => {
    const colon = item.indexOf(':')
    const name = item.slice(0, Math.max(colon, 0)).trim()
    if (token.test(name)) return { name, value: item.slice(colon + 1) }
    // A header may hold a credential, so the error gives only its position.
    throw invalid(
      `header ${at + 1} is not in the form "Name: value"; separate headers with || or line breaks`,
    )
  })
  return readFixedHeaders(headers, side)
}

/**
 * Validates the fixed headers of a route, and converts their values from text to the form of
 * `FixedHeader.value`. An error never includes a value, which may be a credential.
 */
export function readFixedHeaders(
  headers: readonly FixedHeader[],
  side: HeaderSide,
): readonly FixedHeader[] {
  const { headerBytesMax, headersBytesMax } = middlewareLimits
  checkHeaderCount(headers.length)
  let totalBytes = 0
  const checked = headers.map((header) => {
    const { name } = header
    checkHeaderName(name, side)
    const text = header.value.trim()
    if (/(?!\t)\p{Cc}/u.test(text))
      throw invalid(`the value of header ${name} contains a control character`)
    const bytes = encodeText(text)
    const sizeBytes = name.length + bytes.length
    if (sizeBytes > headerBytesMax)
      throw invalid(
        `header ${quoted(name)} has ${sizeBytes} bytes, but the limit is ${headerBytesMax}`,
      )
    totalBytes += sizeBytes
    return { ...header, value: String.fromCharCode(...bytes) }
  })
  if (totalBytes > headersBytesMax)
    throw invalid(`the headers have ${totalBytes} bytes, but the limit is ${headersBytesMax}`)
  return checked
}

/** Cuts a malformed header after its name, because the rest may be a credential. */
export function withoutHeaderValue(text: string): string {
  return text.replace(/(?<=[\s:=]).+/s, '...')
}

function checkHeaderCount(count: number): void {
  if (count <= middlewareLimits.headersMax) return
  throw invalid(`${count} headers are listed, but the limit is ${middlewareLimits.headersMax}`)
}

function checkHeaderName(name: string, side: HeaderSide): void {
  if (!token.test(name))
    throw invalid(`${quoted(withoutHeaderValue(name))} is not a valid header name`)
  const lower = name.toLowerCase()
  if (connectionHeaders.includes(lower) || (side === 'request' && lower === 'host')) {
    throw invalid(`header ${name} cannot be changed, because the proxy controls it: remove it`)
  }
}

const hstsHeader = 'Strict-Transport-Security'
const secondsPerDay = 86_400
/** This is also the shortest duration that browsers accept for their preload lists. */
const hstsDefaultSeconds = 365 * secondsPerDay
const hstsSecondsMax = 9_999 * hstsDefaultSeconds

export function isHsts({ name }: FixedHeader): boolean {
  return name.toLowerCase() === hstsHeader.toLowerCase()
}

/** Returns the header's value (RFC 6797, 6.1). The header's own syntax is accepted too. */
function readHsts(text: string): string {
  const words = wordsOf(text.replaceAll(';', ' '))
  const directives = ['includeSubDomains', 'preload']
  const isSame = (a: string, b: string): boolean => a.toLowerCase() === b.toLowerCase()
  const [age = 'true', ...others] = words.filter((word) => !directives.some((d) => isSame(d, word)))
  const seconds = age === 'true' ? hstsDefaultSeconds : parseSeconds(age.replace(/^max-age=/i, ''))
  if (seconds === undefined || others.length > 0 || words.length === 0) {
    throw invalid(
      `${quoted(text)} is not true, false or a duration such as 180d, optionally followed by includeSubDomains and preload`,
    )
  }
  const given = directives.filter((directive) => words.some((word) => isSame(directive, word)))
  return [`max-age=${seconds}`, ...given].join('; ')
}

/** Parses a number of seconds or a duration. Throws if the text is a number with an unknown unit. */
function parseSeconds(text: string): number | undefined {
  if (/^\d+$/.test(text)) return text.length <= 10 ? Number(text) : undefined
  const seconds = /^\d/.test(text) ? parseDuration(text) / nsPerSecond : Number.NaN
  return seconds <= hstsSecondsMax ? Math.round(seconds) : undefined
}

function readSticky(text: string): StickyCookie {
  // These words would be valid cookie names, but the user probably meant to switch the feature.
  if (text !== 'true' && /^(?:true|false|yes|no|on|off|[01])$/i.test(text))
    throw invalid(`${quoted(text)} is not true, false or a cookie name such as route`)
  const name = text === 'true' ? 'skep_task' : readCookieName(text)
  // Browsers discard a cookie with one of these prefixes unless it is Secure (RFC 6265bis, 4.1.3).
  const secure = /^__(?:host|secure)-/i.test(name) ? ['Secure'] : []
  return { name, attributes: ['Path=/', 'HttpOnly', 'SameSite=Lax', ...secure] }
}

export function readCookieName(text: string): string {
  const most = middlewareLimits.cookieNameCharactersMax
  if (token.test(text) && text.length <= most) return text
  throw invalid(
    `${quoted(text)} is not a cookie name: use at most ${most} letters, digits, hyphens and underscores`,
  )
}

function readSwitch(text: string, on: readonly string[]): boolean {
  if (text === 'false' || on.includes(text)) return text !== 'false'
  throw invalid(`${quoted(text)} is not ${on.join(', ')} or false`)
}

function wordsOf(text: string): readonly string[] {
  return text.split(/[\s,]+/).filter((word) => word !== '')
}

function quoted(text: string): string {
  return `"${sanitizeText(text, 80)}"`
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
