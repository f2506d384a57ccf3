// Adds the headers that tell a task about the client: X-Forwarded-For, -Proto, -Host, -Port,
// -Prefix and X-Real-IP. Such headers from the client are dropped, unless the client is a load
// balancer that the service trusts.

import { type Cidr, containsIp, formatIp, parseIp } from '../../core/base/address.ts'
import type { Scheme } from '../balance/web/web-messages.ts'
import { type Fields, fieldOf, type RequestHead, withoutFields } from './message.ts'

export interface Origin {
  readonly address: string
  /** True if the client is one of the service's trusted load balancers. */
  readonly isTrusted: boolean
  readonly scheme: Scheme
}

/**
 * Returns the header fields to send to the task. `prefix` is the part that was stripped from the
 * path, if any.
 */
export function forwardedFields(
  head: RequestHead,
  origin: Origin,
  prefix: string | undefined,
): Fields {
  const { address, scheme } = origin
  const own = [
    ...['X-Forwarded-Proto', scheme, 'X-Forwarded-Host', head.authority],
    ...['X-Forwarded-Port', publicPortOf(head, origin), 'X-Real-IP', address],
  ]
  if (prefix !== undefined) own.push('X-Forwarded-Prefix', prefix)
  if (!origin.isTrusted) {
    const fields = withoutFields(head.fields, isForwardingHeader)
    fields.push('X-Forwarded-For', address, ...own)
    return fields
  }
  const isReplaced = (name: string): boolean => name === 'x-forwarded-for' || isDisguised(name)
  const theirs = withoutFields(head.fields, isReplaced)
  return [
    ...theirs,
    ...['X-Forwarded-For', [...forwardedFor(head), address].join(', ')],
    ...withoutFields(own, (name) => fieldOf(theirs, name) !== undefined),
  ]
}

/**
 * Reports whether the client used HTTPS. A request also counts as HTTPS if a trusted load balancer
 * has terminated TLS and forwarded it as plain HTTP. Redirecting such a request to HTTPS would
 * cause an endless loop.
 */
export function isSecure(head: RequestHead, origin: Origin): boolean {
  if (origin.scheme === 'https') return true
  return origin.isTrusted && fieldOf(head.fields, 'x-forwarded-proto') === 'https'
}

/**
 * Returns the port in the URL that the client used. It differs from the port of the socket behind a
 * router or load balancer. As in Traefik, it is the port in Host, or else the port of the scheme.
 */
function publicPortOf(head: RequestHead, origin: Origin): string {
  const told = origin.isTrusted ? fieldOf(head.fields, 'x-forwarded-host') : undefined
  const port = portOf(head.authority) ?? (told === undefined ? undefined : portOf(told))
  if (port !== undefined) return port
  const scheme = origin.isTrusted ? fieldOf(head.fields, 'x-forwarded-proto') : undefined
  if (scheme === 'http' || scheme === 'ws') return '80'
  return scheme === 'https' || scheme === 'wss' || origin.scheme === 'https' ? '443' : '80'
}

function portOf(authority: string): string | undefined {
  return authority.includes(':') ? /:(\d{1,5})$/.exec(authority)?.[1] : undefined
}

/**
 * Returns the address of the real client, or undefined if a load balancer has sent an invalid
 * address. Each load balancer appends its peer to X-Forwarded-For. The rightmost entry that is not a
 * trusted load balancer is therefore the client, and the client may have invented all earlier ones.
 */
export function clientAddressOf(
  head: RequestHead,
  origin: Origin,
  proxies: readonly Cidr[],
): string | undefined {
  const entries = origin.isTrusted ? forwardedFor(head).join().split(',') : []
  let address: string | undefined
  for (const entry of [origin.address, ...entries.reverse()]) {
    const text = entry.trim()
    if (text === '') continue
    // Some load balancers add the port, and a link-local address has a zone.
    const [, ip6, ip4] = /^(?:\[(.*)\]|([\d.]+))(?::\d+)?$/.exec(text) ?? []
    const ip = parseIp((ip6 ?? ip4 ?? text).replace(/%.*/, ''))
    if (ip === undefined) return undefined
    address = formatIp(ip)
    if (!proxies.some((network) => containsIp(network, ip))) break
  }
  return address
}

function forwardedFor({ fields }: RequestHead): readonly string[] {
  return fields.filter(
    (_, at) => at % 2 === 1 && fields[at - 1]?.toLowerCase() === 'x-forwarded-for',
  )
}

/**
 * Reports whether a client could use this header to claim a false identity. `name` must be in lower
 * case.
 */
export function isForwardingHeader(name: string): boolean {
  const first = name.charCodeAt(0)
  if (first === 0x78)
    return /^x[\W_](?:forwarded(?:[\W_]|$)|real[\W_]ip$)/.test(name) || isDisguised(name)
  return name === 'forwarded' || isDisguised(name)
}

/**
 * Reports whether a task could mistake this header for one that clients must not set. CGI and
 * similar interfaces turn headers into variables and replace punctuation with "_". X_Real_IP then
 * looks like X-Real-IP, and Proxy becomes HTTP_PROXY (CVE-2016-5385).
 */
function isDisguised(name: string): boolean {
  if (name === 'proxy') return true
  if (name.length < 9 || !/[^a-z\d-]/.test(name)) return false
  return /^(?:x-forwarded-.*|x-real-ip|content-length|transfer-encoding)$/.test(
    name.replaceAll(/[^a-z\d]/g, '-'),
  )
}
