// Manages OpenSSL's TLS contexts. Each certificate gets a context when its first client arrives.
// One additional context is used for all connections to tasks that use HTTPS.
//
// The contexts allow TLS 1.2 and 1.3 with the ECDHE ciphers of Mozilla's "intermediate" profile,
// without renegotiation or early data. Sessions are resumed with tickets, which are valid only for
// one certificate on one node, and only until the ticket keys are replaced.

import { CodedError } from '../../core/base/error.ts'
import { hourMs } from '../../core/base/time.ts'
import type { SiteCertificate } from '../../core/dispatch/host-table.ts'
import { cString, registerCallback } from '../native/ffi.ts'
import {
  OPENSSL_NPN_NEGOTIATED,
  openSsl,
  SSL_CTRL_CHAIN_CERT,
  SSL_CTRL_MODE,
  SSL_CTRL_SET_MIN_PROTO_VERSION,
  SSL_CTRL_SET_SESS_CACHE_MODE,
  SSL_CTRL_SET_TLSEXT_TICKET_KEYS,
  SSL_MODE_NO_AUTO_CHAIN,
  SSL_MODE_RELEASE_BUFFERS,
  SSL_OP_CIPHER_SERVER_PREFERENCE,
  SSL_OP_NO_COMPRESSION,
  SSL_OP_NO_RENEGOTIATION,
  SSL_OP_PRIORITIZE_CHACHA,
  SSL_TLSEXT_ERR_ALERT_FATAL,
  SSL_TLSEXT_ERR_OK,
  TLS1_2_VERSION,
  takeOpenSslError,
} from './openssl.ts'

/**
 * The length-prefixed ALPN protocols in order of preference. The buffer must never move, because
 * OpenSSL keeps pointers into it.
 */
const protocols = new Uint8Array(new ArrayBuffer(21))
protocols.set(Buffer.from('\x02h2\x08http/1.1\x08http/1.0', 'latin1'))
/**
 * An empty password. If no password were passed, OpenSSL would prompt for one on the terminal when
 * it reads an encrypted key.
 */
const noPassword = cString('')
/**
 * A ticket key decrypts all recorded TLS 1.2 sessions that it has protected, so it must be replaced
 * regularly (RFC 9325, 3.4).
 */
const ticketKeyMsMax = 12 * hourMs
/** The size of a key name, an HMAC key and an AES key. */
const ticketKeyBytes = 80

export class TlsContexts {
  readonly #hasAes: boolean
  /**
   * The server contexts, keyed by certificate chain. The value is undefined if OpenSSL rejected the
   * certificate.
   */
  readonly #servers = new Map<string, bigint | undefined>()
  #client: bigint | undefined
  #selectProtocol: bigint | undefined
  #rotateAtMs = 0

  constructor({ hasAes }: { readonly hasAes: boolean }) {
    this.#hasAes = hasAes
  }

  /**
   * Returns the context for a certificate. For an unusable certificate, the first call throws
   * `invalid-argument` and later calls return undefined.
   */
  serverOf(certificate: SiteCertificate): bigint | undefined {
    if (!this.#servers.has(certificate.chain)) {
      this.#servers.set(certificate.chain, undefined)
      this.#servers.set(certificate.chain, this.#makeServer(certificate))
    }
    return this.#servers.get(certificate.chain)
  }

  /**
   * Returns the TLS context for connecting to tasks. It accepts any certificate, because the proxy
   * identifies a task by its ID and not by a host name. Besides, tasks usually have self-signed
   * certificates. Throws `unavailable`.
   */
  client(): bigint {
    this.#client ??= makeContext(openSsl().TLS_client_method())
    return this.#client
  }

  /**
   * Frees the TLS context of every certificate chain that is not in `chains`. Open connections keep
   * their context until they close. The record of rejected certificates is cleared too, so that a
   * certificate can be tried again with a corrected key.
   */
  keep(chains: ReadonlySet<string>): void {
    for (const [chain, context] of this.#servers) {
      if (chains.has(chain) && context !== undefined) continue
      this.#servers.delete(chain)
      if (context !== undefined) openSsl().SSL_CTX_free(context)
    }
  }

  /**
   * Replaces the session ticket keys if they are due. The keys are overwritten in place, because an
   * open connection would keep a replaced context, with its keys, in memory.
   */
  rotateTicketKeys(nowMs: number): void {
    if (nowMs < this.#rotateAtMs) return
    this.#rotateAtMs = nowMs + ticketKeyMsMax
    for (const [chain, context] of this.#servers) {
      if (context === undefined || replaceTicketKeys(context)) continue
      // The next client gets a new context, which has new keys.
      this.#servers.delete(chain)
      openSsl().SSL_CTX_free(context)
    }
  }

  close(): void {
    this.keep(new Set())
    if (this.#client !== undefined) openSsl().SSL_CTX_free(this.#client)
    this.#client = undefined
  }

  #makeServer({ chain, key }: SiteCertificate): bigint {
    const calls = openSsl()
    const context = makeContext(calls.TLS_server_method())
    const order = (aes: string, chacha: string): Buffer =>
      cString(this.#hasAes ? `${aes}:${chacha}` : `${chacha}:${aes}`)
    this.#selectProtocol ??= registerProtocolChoice()
    calls.SSL_CTX_set_options(context, SSL_OP_CIPHER_SERVER_PREFERENCE | SSL_OP_PRIORITIZE_CHACHA)
    calls.SSL_CTX_set_num_tickets(context, 1n)
    calls.SSL_CTX_set_alpn_select_cb(context, this.#selectProtocol, null)
    const old = order('ECDHE+AES128+AESGCM:ECDHE+AESGCM', 'ECDHE+CHACHA20')
    const recent = order(
      'TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384',
      'TLS_CHACHA20_POLY1305_SHA256',
    )
    const isGood =
      calls.SSL_CTX_set_cipher_list(context, old) === 1 &&
      calls.SSL_CTX_set_ciphersuites(context, recent) === 1 &&
      withText(chain, (source) => useChain(context, source)) &&
      withText(key, (source) => useKey(context, source))
    if (isGood) return context
    const reason = takeOpenSslError()
    calls.SSL_CTX_free(context)
    throw new CodedError('invalid-argument', `OpenSSL rejected the certificate: ${reason}`)
  }
}

function replaceTicketKeys(context: bigint): boolean {
  const calls = openSsl()
  const keys = new Uint8Array(new ArrayBuffer(ticketKeyBytes))
  const isReplaced =
    calls.RAND_bytes(keys, keys.length) === 1 &&
    calls.SSL_CTX_ctrl(context, SSL_CTRL_SET_TLSEXT_TICKET_KEYS, BigInt(keys.length), keys) === 1n
  keys.fill(0)
  calls.ERR_clear_error()
  return isReplaced
}

function makeContext(method: bigint): bigint {
  const calls = openSsl()
  const context = calls.SSL_CTX_new(method)
  if (context === 0n)
    throw new CodedError('unavailable', `cannot create a TLS context: ${takeOpenSslError()}`)
  calls.SSL_CTX_ctrl(context, SSL_CTRL_SET_MIN_PROTO_VERSION, TLS1_2_VERSION, null)
  // SSL_MODE_RELEASE_BUFFERS makes OpenSSL free the buffers of an idle connection, which saves 34
  // kB per connection.
  calls.SSL_CTX_ctrl(
    context,
    SSL_CTRL_MODE,
    SSL_MODE_RELEASE_BUFFERS | SSL_MODE_NO_AUTO_CHAIN,
    null,
  )
  calls.SSL_CTX_ctrl(context, SSL_CTRL_SET_SESS_CACHE_MODE, 0n, null)
  calls.SSL_CTX_set_options(context, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION)
  return context
}

/**
 * Registers the ALPN callback. It rejects a client that offers only unknown protocols, because that
 * client expects another kind of server (RFC 7301, 3.2).
 */
function registerProtocolChoice(): bigint {
  const { SSL_select_next_proto: select } = openSsl()
  return registerCallback(
    {
      arguments: ['pointer', 'pointer', 'pointer', 'pointer', 'uint32', 'pointer'],
      return: 'int32',
    },
    (_ssl, out, outLength, offered, length) =>
      select(out, outLength, protocols, protocols.length, offered, length) ===
      OPENSSL_NPN_NEGOTIATED
        ? SSL_TLSEXT_ERR_OK
        : SSL_TLSEXT_ERR_ALERT_FATAL,
  )
}

/** Passes the text to `read` as an OpenSSL BIO, and wipes the temporary copy afterwards. */
function withText(text: string, read: (source: bigint) => boolean): boolean {
  const calls = openSsl()
  const bytes = Buffer.from(new ArrayBuffer(Buffer.byteLength(text)))
  bytes.write(text)
  const source = calls.BIO_new_mem_buf(bytes, bytes.length)
  const isRead = source !== 0n && read(source)
  calls.BIO_free(source)
  bytes.fill(0)
  return isRead
}

function useChain(context: bigint, source: bigint): boolean {
  const calls = openSsl()
  for (let count = 0; ; count++) {
    const certificate = calls.PEM_read_bio_X509(source, null, null, noPassword)
    if (certificate === 0n) {
      // OpenSSL reports the end of the PEM text as an error. That error is expected, so it is
      // removed from OpenSSL's error queue.
      if (count > 0) calls.ERR_clear_error()
      return count > 0
    }
    const isTaken =
      count === 0
        ? calls.SSL_CTX_use_certificate(context, certificate) === 1
        : calls.SSL_CTX_ctrl(context, SSL_CTRL_CHAIN_CERT, 1n, certificate) === 1n
    calls.X509_free(certificate)
    if (!isTaken) return false
  }
}

function useKey(context: bigint, source: bigint): boolean {
  const calls = openSsl()
  const key = calls.PEM_read_bio_PrivateKey(source, null, null, noPassword)
  if (key === 0n) return false
  const isTaken = calls.SSL_CTX_use_PrivateKey(context, key) === 1
  calls.EVP_PKEY_free(key)
  return isTaken && calls.SSL_CTX_check_private_key(context) === 1
}
