// Converts network, TLS and proxy errors from a registry request to messages that suggest a remedy.

import { reasonOf } from '../../core/base/error.ts'
import { codeOf, describeUnreachable } from '../../core/base/system-faults.ts'
import { formatViaProxy } from '../base/error-texts.ts'
import { certificatesDirectory } from './registry-hosts.ts'

/** The destination of a request, and the proxy that it used. */
export interface RequestRoute {
  readonly url: URL
  readonly proxy: URL | undefined
}

const isUnknown = 'its certificate is signed by an unknown authority'
const certificates: Readonly<Record<string, string>> = {
  DEPTH_ZERO_SELF_SIGNED_CERT: isUnknown,
  SELF_SIGNED_CERT_IN_CHAIN: isUnknown,
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: isUnknown,
  UNABLE_TO_GET_ISSUER_CERT: isUnknown,
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: isUnknown,
}
const expired: Readonly<Record<string, string>> = {
  CERT_HAS_EXPIRED: 'its certificate has expired',
  CERT_NOT_YET_VALID: 'its certificate is not valid yet',
}

/** Matches the TLS alerts that a server sends when it requires a valid client certificate. */
const wantsCertificate = /ALERT_(CERTIFICATE_REQUIRED|BAD_CERTIFICATE|UNKNOWN_CA|HANDSHAKE_FAILURE)/

/** Describes why a request received no response. */
export function describeRequestError(error: unknown, { url, proxy }: RequestRoute): string {
  const code = codeOf(error)
  const directory = `${certificatesDirectory}/${url.host}`
  const by = formatViaProxy(proxy)
  if (proxy !== undefined && code === 'ERR_PROXY_TUNNEL') return refusalOf(error, { url, proxy })
  const unreached = describeUnreachable(code, { host: url.host, proxy: proxy?.host })
  if (unreached !== undefined) return unreached
  if (certificates[code] !== undefined) {
    return `${url.host} is not trusted: ${certificates[code]}; copy the CA certificate to ${directory}/ca.crt`
  }
  if (expired[code] !== undefined) {
    return `${url.host} is not trusted: ${expired[code]}, according to this machine's clock`
  }
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') {
    return `${url.host} is not trusted: its certificate is not valid for this host name`
  }
  if (wantsCertificate.test(code)) {
    return `${url.host} aborted the TLS handshake; if it requires a client certificate, put client.cert and client.key into ${directory}`
  }
  // A Skep node sends this TLS alert for an unknown host name. The message is checked instead of
  // the code, because an alert that arrives during a write has only the generic code EPROTO.
  if (reasonOf(error).includes('tlsv1 unrecognized name')) {
    return `${url.host} resolves to a server that does not recognize this name; check its DNS record`
  }
  if (isPlainAnswer(error)) {
    return `${url.host}: server gave HTTP response to HTTPS client; to allow plain HTTP, use --insecure-registry ${url.host}`
  }
  return `${url.host} did not respond${by}: ${reasonOf(error)}`
}

/** Reports whether the error code means that the certificate is signed by an untrusted CA. */
export function isUnknownSigner(code: string): boolean {
  return certificates[code] === isUnknown
}

/** Reports whether the server responded to a TLS handshake in plain text. */
function isPlainAnswer(error: unknown): boolean {
  const code = codeOf(error)
  // If the TLS failure occurs during a write, its code is only the generic EPROTO, so the error
  // message must be checked.
  const isInText = code === 'EPROTO' && reasonOf(error).includes('wrong version number')
  return isInText || /^ERR_SSL_(WRONG_VERSION|PACKET_LENGTH)/.test(code)
}

function refusalOf(error: unknown, { url, proxy }: { url: URL; proxy: URL }): string {
  const status = Number((error as { readonly statusCode?: unknown }).statusCode)
  // If there is no HTTP status, the proxy has closed the connection, has timed out, or uses another
  // protocol.
  const why =
    status > 0
      ? `it responded with status ${status}`
      : 'it sent no HTTP response; check its port and scheme'
  const what = `the proxy ${proxy.host} did not connect to ${url.host}: ${why}`
  if (status !== 407) return what
  return proxy.username === ''
    ? `${what} because it requires credentials; set HTTPS_PROXY=http://USER:PASSWORD@${proxy.host}`
    : `${what} because it rejected the credentials in HTTPS_PROXY`
}
