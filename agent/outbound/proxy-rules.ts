// Decides which requests use a proxy. HTTPS_PROXY, HTTP_PROXY and NO_PROXY follow the rules of Go's
// httpproxy package, so settings that work for dockerd also work here.
//
//   NO_PROXY=10.0.0.0/8,corp.example,.lab.example:5000    a name includes its subdomains; a leading dot
//                                                         matches only subdomains; * matches everything

import { domainToASCII } from 'node:url'
import {
  containsIp,
  type Ip,
  isLoopback,
  parseCidr,
  parseIp,
  sameIp,
} from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { withoutCredentials } from '../../core/base/url-credentials.ts'

export interface ProxySettings {
  /** The proxy for HTTPS requests, as a URL or as the HOST:PORT of an HTTP proxy. */
  readonly https?: string | undefined
  readonly http?: string | undefined
  /** A comma-separated list of destinations that bypass the proxy. */
  readonly none?: string | undefined
}

const ports: Readonly<Record<string, string>> = { 'http:': '80', 'https:': '443' }
const schemes = ['http:', 'https:', 'socks5:', 'socks5h:']

export function proxySettingsOf(env: Readonly<Record<string, string | undefined>>): ProxySettings {
  const read = (name: string): string | undefined => env[name] || env[name.toLowerCase()]
  return { https: read('HTTPS_PROXY'), http: read('HTTP_PROXY'), none: read('NO_PROXY') }
}

/**
 * Returns the proxy for a URL, or undefined to connect directly. Throws `invalid-argument` if the
 * proxy setting is invalid.
 */
export function proxyFor(url: URL, settings: ProxySettings): URL | undefined {
  const given = url.protocol === 'https:' ? settings.https : settings.http
  if (given === undefined || given === '' || isDirect(url, settings.none ?? '')) return undefined
  const proxy = parseProxy(given)
  if (proxy !== undefined) return proxy
  const name = url.protocol === 'https:' ? 'HTTPS_PROXY' : 'HTTP_PROXY'
  const text = `${name}=${withoutCredentials(given)} is not a valid proxy; use http://HOST:PORT, https:// or socks5://`
  throw new CodedError('invalid-argument', text + proxyHelpFor(given))
}

/** Parses a URL, or the HOST:PORT of an HTTP proxy. */
export function parseProxy(text: string): URL | undefined {
  const proxy = URL.parse(/^[a-z][a-z\d+.-]*:\/\//i.test(text) ? text : `http://${text}`)
  return proxy !== null && isUsable(proxy) ? proxy : undefined
}

/** Returns a clause for the error about an invalid proxy, if its credentials are the likely cause. */
export function proxyHelpFor(text: string): string {
  return /[%#/?].*@/.test(text.replace('://', ''))
    ? '; in the credentials, write % # / ? as %25 %23 %2F %3F'
    : ''
}

function isUsable({ protocol, hostname, username, password }: URL): boolean {
  try {
    decodeURIComponent(`${username}:${password}`)
  } catch {
    return false
  }
  return schemes.includes(protocol) && hostname !== ''
}

/**
 * Returns the host and port of a URL. The default port is filled in, and IPv6 brackets are removed.
 */
export function hostAndPortOf(url: URL): { readonly host: string; readonly port: string } {
  const host = url.hostname.replace(/^\[|\]$/g, '')
  return { host, port: url.port || (ports[url.protocol] ?? '') }
}

export function isLocalHost(host: string): boolean {
  const ip = parseIp(host)
  return host === 'localhost' || (ip !== undefined && isLoopback(ip))
}

function isDirect(url: URL, list: string): boolean {
  const { host, port } = hostAndPortOf(url)
  const ip = parseIp(host)
  if (isLocalHost(host)) return true
  return list.split(',').some((entry) => matches(entry.trim().toLowerCase(), { host, port, ip }))
}

function matches(
  entry: string,
  { host, port, ip }: { readonly host: string; readonly port: string; readonly ip: Ip | undefined },
): boolean {
  if (entry === '*') return true
  const subnet = parseCidr(entry)
  if (subnet !== undefined) return ip !== undefined && containsIp(subnet, ip)
  const [, ip6, name = ip6 ?? entry, wanted = ''] =
    /^(?:\[([^\]]*)\]|([^:]*)):([^:]*)$/.exec(entry) ?? []
  if (name === '' || (wanted !== '' && wanted !== port)) return false
  const address = parseIp(name)
  if (address !== undefined) return ip !== undefined && sameIp(address, ip)
  const domain = domainToASCII(name.replace(/^\*?\./, ''))
  if (domain === '') return false
  return host.endsWith(`.${domain}`) || (host === domain && !/^\*?\./.test(name))
}
