// Why a registry could not be asked, in words that say what helps: errors of the network, of TLS and of
// proxies have codes, and texts that are for programmers.

import { reasonOf } from '../../core/base/error.ts'
import { codeOf, describeUnreached } from '../../core/base/system-faults.ts'
import { certificatesDirectory } from './registry-hosts.ts'

/** Whom a request was for, and by which proxy it went. */
export interface Way {
  readonly url: URL
  readonly proxy: URL | undefined
}

const isUnknown = 'nobody whom this machine trusts has signed its certificate'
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

/** What a server says to a client without a certificate that it takes. */
const wantsCertificate = /ALERT_(CERTIFICATE_REQUIRED|BAD_CERTIFICATE|UNKNOWN_CA|HANDSHAKE_FAILURE)/

/** A sentence about a request that has brought no answer. */
export function faultOf(error: unknown, { url, proxy }: Way): string {
  const code = codeOf(error)
  const directory = `${certificatesDirectory}/${url.host}`
  const by = proxy === undefined ? '' : ` by the proxy ${proxy.host}`
  if (proxy !== undefined && code === 'ERR_PROXY_TUNNEL') return refusalOf(error, { url, proxy })
  const unreached = describeUnreached(code, { host: url.host, proxy: proxy?.host })
  if (unreached !== undefined) return unreached
  if (certificates[code] !== undefined) {
    return `${url.host} is not trusted: ${certificates[code]}; put the CA's into ${directory}/ca.crt`
  }
  if (expired[code] !== undefined) {
    return `${url.host} is not trusted: ${expired[code]}, by this machine's clock`
  }
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID') {
    return `${url.host} is not trusted: its certificate is for other names`
  }
  if (wantsCertificate.test(code)) {
    return `${url.host} ends the TLS handshake: if it wants a client's certificate, put client.cert and client.key into ${directory}`
  }
  // As a node answers for a name that no service has. The code is EPROTO where that breaks a write.
  if (reasonOf(error).includes('tlsv1 unrecognized name')) {
    return `${url.host} leads to a server that does not know this name: check its address in DNS`
  }
  if (isPlainAnswer(error)) {
    return `${url.host}: server gave HTTP response to HTTPS client: list it with --insecure-registry ${url.host} if that is meant`
  }
  return `${url.host} does not answer${by}: ${reasonOf(error)}`
}

/** True for the code of a handshake that has failed because nobody trusted has signed. */
export function isUnknownSigner(code: string): boolean {
  return certificates[code] === isUnknown
}

/** A TLS client that is answered in plain text. */
function isPlainAnswer(error: unknown): boolean {
  const code = codeOf(error)
  // Where that breaks a write, only the text says so.
  const isInText = code === 'EPROTO' && reasonOf(error).includes('wrong version number')
  return isInText || /^ERR_SSL_(WRONG_VERSION|PACKET_LENGTH)/.test(code)
}

function refusalOf(error: unknown, { url, proxy }: { url: URL; proxy: URL }): string {
  const status = Number((error as { readonly statusCode?: unknown }).statusCode)
  // Without a status it has hung up, kept silent, or speaks something else.
  const why =
    status > 0 ? `it answers ${status}` : 'it gives no answer in HTTP; check its port and scheme'
  const what = `the proxy ${proxy.host} does not lead to ${url.host}: ${why}`
  if (status !== 407) return what
  return proxy.username === ''
    ? `${what}, for it wants a login: HTTPS_PROXY=http://USER:PASSWORD@${proxy.host}`
    : `${what}, for it does not take the login in HTTPS_PROXY`
}
