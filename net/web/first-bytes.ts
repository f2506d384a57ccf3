// What a client's first bytes say of whom it wants. They are looked at, not taken: who wants none of our names may be
// given to the service that publishes the port, untouched. Pure.

import { hasCode } from '../../core/base/error.ts'
import { type ProxyHeader, parseProxyHeader } from '../balance/proxy-protocol.ts'
import type { Scheme } from '../balance/web/web-messages.ts'
import { readClientHello } from './client-hello.ts'
import { nameOf } from './sites.ts'

export interface FirstBytes {
  /** `other`: nothing that this port speaks. */
  readonly protocol: 'tls' | 'http1' | 'http2' | 'other'
  /** Absent where it has none, or where nobody has asked for it. */
  readonly name?: string
  readonly proxy?: ProxyHeader
}

const preface = 'PRI * HTTP/2.0\r\n'
/** A socket holds so much in any case. */
const lookedBytesMax = 32_768

/**
 * Undefined: more must come. `isProxy`: it may begin with a PROXY header. `isShared`: another service has the same
 * port, so that a request in clear is read as far as its Host.
 */
export function readFirstBytes(
  all: Buffer,
  port: { readonly scheme: Scheme; readonly isProxy: boolean; readonly isShared: boolean },
): FirstBytes | undefined {
  const proxy = port.isProxy ? readProxy(all) : 'none'
  if (proxy === undefined) return undefined
  const bytes = proxy === 'none' ? all : all.subarray(proxy.length)
  const found = port.scheme === 'https' ? readSecure(bytes) : readClear(bytes, port.isShared)
  return found === undefined || proxy === 'none' ? found : { ...found, proxy }
}

/** A listed balancer need not send one: it may speak HTTP itself. */
function readProxy(bytes: Buffer): ProxyHeader | 'none' | undefined {
  try {
    return parseProxyHeader(bytes)
  } catch (error) {
    if (hasCode(error, 'invalid-argument')) return 'none'
    throw error
  }
}

function readSecure(bytes: Buffer): FirstBytes | undefined {
  const hello = readClientHello(bytes)
  if (hello.type !== 'hello') return hello.type === 'more' ? undefined : { protocol: 'other' }
  return hello.name === undefined
    ? { protocol: 'tls' }
    : { protocol: 'tls', name: nameOf(hello.name) }
}

function readClear(bytes: Buffer, isShared: boolean): FirstBytes | undefined {
  const text = bytes.toString('latin1', 0, isShared ? lookedBytesMax : preface.length)
  if (text.startsWith(preface)) return { protocol: 'http2' }
  if (preface.startsWith(text)) return undefined
  // Of TLS, and what else is no text, no end of a line is waited for.
  if (!/^[\r\nA-Za-z]/.test(text)) return { protocol: 'other' }
  if (!isShared) return { protocol: 'http1' }
  const end = text.search(/[^\r\n]\r?\n\r?\n/)
  const head = end < 0 ? text : `${text.slice(0, end + 1)}\n`
  const host = /\nhost:[ \t]*([!-~]+)[ \t\r]*\n/i.exec(head)?.[1]
  if (host !== undefined) return { protocol: 'http1', name: nameOf(host) }
  const firstLine = /^[\r\n]*([^\r\n]+)\r?\n/.exec(text)?.[1]
  if (firstLine !== undefined && !/ HTTP\/1\.\d$/.test(firstLine)) return { protocol: 'other' }
  return end >= 0 || text.length === lookedBytesMax ? { protocol: 'http1' } : undefined
}
