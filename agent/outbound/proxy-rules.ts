// Which requests go through a proxy: HTTPS_PROXY, HTTP_PROXY and NO_PROXY as Go reads them (httpproxy), and so
// dockerd. Whoever has its settings needs no others.
//
//   NO_PROXY=10.0.0.0/8,corp.example,.lab.example:5000    subnets; a name means its subdomains too,
//                                                         one with a dot in front only these; * is all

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
import { withoutLogin } from '../base/registry-settings.ts'

export interface ProxySettings {
  /** For https: a URL, or HOST:PORT of one that speaks HTTP. */
  readonly https?: string | undefined
  readonly http?: string | undefined
  /** What is asked directly, with commas between. */
  readonly none?: string | undefined
}

const ports: Readonly<Record<string, string>> = { 'http:': '80', 'https:': '443' }
const schemes = ['http:', 'https:', 'socks5:', 'socks5h:']

export function proxySettingsOf(env: Readonly<Record<string, string | undefined>>): ProxySettings {
  const read = (name: string): string | undefined => env[name] || env[name.toLowerCase()]
  return { https: read('HTTPS_PROXY'), http: read('HTTP_PROXY'), none: read('NO_PROXY') }
}

/** The proxy for a URL; undefined to ask directly. Throws invalid-argument for one that cannot be used. */
export function proxyFor(url: URL, settings: ProxySettings): URL | undefined {
  const given = url.protocol === 'https:' ? settings.https : settings.http
  if (given === undefined || given === '' || isDirect(url, settings.none ?? '')) return undefined
  const hasScheme = /^[a-z][a-z\d+.-]*:\/\//i.test(given)
  const proxy = URL.parse(hasScheme ? given : `http://${given}`)
  if (proxy !== null && isUsable(proxy)) return proxy
  const name = url.protocol === 'https:' ? 'HTTPS_PROXY' : 'HTTP_PROXY'
  const text = `${name}=${withoutLogin(given)} is no proxy: use http://HOST:PORT, https:// or socks5://`
  const help = /[%#/?].*@/.test(given.replace('://', ''))
    ? '; in its login write % # / ? as %25 %23 %2F %3F'
    : ''
  throw new CodedError('invalid-argument', text + help)
}

function isUsable({ protocol, hostname, username, password }: URL): boolean {
  try {
    decodeURIComponent(`${username}:${password}`)
  } catch {
    return false
  }
  return schemes.includes(protocol) && hostname !== ''
}

/** The host and port that a URL means, also where the port is left out; IPv6 without brackets. */
export function placeOf(url: URL): { readonly host: string; readonly port: string } {
  const host = url.hostname.replace(/^\[|\]$/g, '')
  return { host, port: url.port || (ports[url.protocol] ?? '') }
}

function isDirect(url: URL, list: string): boolean {
  const { host, port } = placeOf(url)
  const ip = parseIp(host)
  if (host === 'localhost' || (ip !== undefined && isLoopback(ip))) return true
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
