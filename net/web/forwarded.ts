// What a task is told of its client: X-Forwarded-For, -Proto, -Host, -Port, -Prefix and X-Real-IP. Whatever a client says
// under such names is dropped, unless it is a balancer that the service lists. Pure.

import type { Scheme } from '../balance/web/web-messages.ts'
import { type Fields, fieldOf, type RequestHead, withoutFields } from './message.ts'

export interface Origin {
  readonly address: string
  /** It is a balancer of the service's list. */
  readonly isTrusted: boolean
  readonly scheme: Scheme
  /** That it has asked for. */
  readonly port: number
}

/** `prefix`: what was stripped from the path, if anything. */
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
    const fields = withoutFields(head.fields, isClaim)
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

/** True for a field by which a client would say who he is. `name` is in lower case. */
export function isClaim(name: string): boolean {
  const first = name.charCodeAt(0)
  if (first === 0x78)
    return /^x[\W_](?:forwarded(?:[\W_]|$)|real[\W_]ip$)/.test(name) || isDisguised(name)
  return name === 'forwarded' || isDisguised(name)
}

/**
 * CGI and its heirs spell all signs as "_", and give each field to the program as a variable: there X_Real_IP is X-Real-IP,
 * and Proxy is HTTP_PROXY (CVE-2016-5385).
 */
function isDisguised(name: string): boolean {
  if (name === 'proxy') return true
  if (name.length < 9 || !/[^a-z\d-]/.test(name)) return false
  return /^(?:x-forwarded-.*|x-real-ip|content-length|transfer-encoding)$/.test(
    name.replaceAll(/[^a-z\d]/g, '-'),
  )
}
