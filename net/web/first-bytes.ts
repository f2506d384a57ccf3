// Determines the protocol and the requested host name from a client's first bytes. The bytes are
// only peeked at and stay in the socket. If the host name is unknown, the connection can therefore
// be passed unchanged to the service that publishes the port.

import { hasCode } from '../../core/base/error.ts'
import { type ProxyHeader, parseProxyHeader } from '../balance/proxy-protocol.ts'
import type { Scheme } from '../balance/web/web-messages.ts'
import { readClientHello } from './client-hello.ts'
import { nameOf } from './sites.ts'

export interface FirstBytes {
  /** `other` means a protocol that this port does not support. */
  readonly protocol: 'tls' | 'http1' | 'http2' | 'other'
  /** Absent if the client sent no host name, or if the name was not needed. */
  readonly name?: string
  readonly proxy?: ProxyHeader
}

const preface = 'PRI * HTTP/2.0\r\n'
/**
 * The maximum number of bytes that are inspected with MSG_PEEK. A socket's receive buffer always
 * has room for this many bytes.
 */
const lookedBytesMax = 32_768

/**
 * Detects the protocol and host name from a client's first bytes. Returns undefined if more bytes
 * are needed. If `isProxy` is true, a PROXY header is allowed at the start. If `isShared` is true,
 * another service uses the same port. A plaintext request is then read up to its Host header, which
 * decides who receives the connection.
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

/** The PROXY header is optional, because a trusted load balancer may send plain HTTP instead. */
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
  // Binary data such as TLS is recognized immediately, without waiting for the end of a line.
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
