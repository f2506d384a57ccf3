// Adds the headers that tell a task about the client: X-Forwarded-For, -Proto, -Host, -Port,
// -Prefix and X-Real-IP. Such headers from the client are dropped, unless the client is a load
// balancer that the service trusts.

import type { Scheme } from '../balance/web/web-messages.ts'
import { type Fields, fieldOf, type RequestHead, withoutFields } from './message.ts'

export interface Origin {
  readonly address: string
  /** True if the client is one of the service's trusted load balancers. */
  readonly isTrusted: boolean
  readonly scheme: Scheme
  /** The port to which the client connected. */
  readonly port: number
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
    ...['X-Forwarded-Port', String(origin.port), 'X-Real-IP', address],
  ]
  if (prefix !== undefined) own.push('X-Forwarded-Prefix', prefix)
  if (!origin.isTrusted) {
    const fields = withoutFields(head.fields, isForwardingHeader)
    fields.push('X-Forwarded-For', address, ...own)
    return fields
  }
  const before = head.fields.filter(
    (_, at) => at % 2 === 1 && head.fields[at - 1]?.toLowerCase() === 'x-forwarded-for',
  )
  const isReplaced = (name: string): boolean => name === 'x-forwarded-for' || isDisguised(name)
  const theirs = withoutFields(head.fields, isReplaced)
  return [
    ...theirs,
    ...['X-Forwarded-For', [...before, address].join(', ')],
    ...withoutFields(own, (name) => fieldOf(theirs, name) !== undefined),
  ]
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
