// One OpenSSL TLS connection that reads from and writes to memory. The caller does the I/O, so one
// system call can carry many records. All sessions of a thread share two memory buffers (BIOs), the
// inbox and the outbox. Both must be empty before another session uses them.
//
//   open:  records --> inbox --SSL_read--> plaintext       TLS replies wait in the outbox for takeOutput
//   seal:  plaintext --SSL_write--> outbox --> takeOutput

import { CodedError } from '../../core/base/error.ts'
import { cString, nativeMemory } from '../native/ffi.ts'
import { syscallBatch } from '../native/syscall-batch.ts'
import {
  openSsl,
  SSL_CTRL_SET_TLSEXT_HOSTNAME,
  SSL_ERROR_WANT_READ,
  SSL_ERROR_ZERO_RETURN,
  takeOpenSslError,
  X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS,
} from './openssl.ts'

/** The maximum plaintext size of a record (RFC 8446, 5.1). */
export const recordBytesMax = 16_384

/**
 * The state that all TLS sessions of a thread share. Memory addresses are stored as plain numbers,
 * because the syscall batch does not accept bigints.
 */
export class TlsEngine {
  readonly calls = openSsl()
  readonly batch = syscallBatch()
  readonly inbox = this.calls.BIO_new(this.calls.BIO_s_mem())
  readonly outbox = this.calls.BIO_new(this.calls.BIO_s_mem())
  readonly inboxAt = Number(this.inbox)
  readonly outboxAt = Number(this.outbox)
  readonly read = Number(this.calls.SSL_read.pointer)
  readonly write = Number(this.calls.SSL_write.pointer)
  readonly error = Number(this.calls.SSL_get_error.pointer)
  readonly take = Number(this.calls.BIO_read.pointer)
  readonly give = Number(this.calls.BIO_write.pointer)
  readonly pending = Number(this.calls.BIO_ctrl_pending.pointer)

  /**
   * Moves pending TLS output from OpenSSL's output buffer to the address `at`. Returns the number
   * of bytes moved, or 0 if there is no output.
   */
  takeOutput(at: number, room: number): number {
    return Math.max(0, this.batch.call(this.take, this.outboxAt, at, room))
  }

  close(): void {
    this.calls.BIO_free(this.inbox)
    this.calls.BIO_free(this.outbox)
  }
}

export class TlsSession {
  /**
   * `ended` means that the peer has sent close_notify, but writing is still possible. In the state
   * `broken`, the only permitted call is `free`.
   */
  state: 'handshake' | 'open' | 'ended' | 'broken' = 'handshake'
  /** OpenSSL's error message, which is set in the state `broken`. */
  failure: string | undefined
  readonly #engine: TlsEngine
  readonly #ssl: bigint
  readonly #sslAt: number

  /**
   * The session is a client if `serverName` is given. An empty `serverName` means that no SNI is
   * sent. Throws `unavailable`.
   */
  constructor(engine: TlsEngine, context: bigint, serverName?: string) {
    const { calls, inbox, outbox } = engine
    const ssl = calls.SSL_new(context)
    if (ssl === 0n)
      throw new CodedError('unavailable', `cannot create a TLS session: ${takeOpenSslError()}`)
    this.#engine = engine
    this.#ssl = ssl
    this.#sslAt = Number(ssl)
    calls.BIO_up_ref(inbox)
    calls.BIO_up_ref(outbox)
    calls.SSL_set_bio(ssl, inbox, outbox)
    if (serverName === undefined) calls.SSL_set_accept_state(ssl)
    else calls.SSL_set_connect_state(ssl)
    if (serverName) calls.SSL_ctrl(ssl, SSL_CTRL_SET_TLSEXT_HOSTNAME, 0n, cString(serverName))
  }

  /**
   * Decrypts received TLS records to `plainAt` and returns the number of plaintext bytes. The
   * result can exceed `length` by up to one record, because the input can complete a record that
   * began in an earlier call.
   */
  open(recordsAt: number, length: number, plainAt: number): number {
    const { batch, give, read, pending, inboxAt } = this.#engine
    if (length > 0) batch.call(give, inboxAt, recordsAt, length)
    if (this.state === 'handshake') this.#continueHandshake()
    let count = 0
    // OpenSSL reads one record at a time, and buffers an incomplete record internally.
    while (this.state === 'open' && batch.call(pending, inboxAt) > 0) {
      const result = batch.call(read, this.#sslAt, plainAt + count, recordBytesMax)
      if (result > 0) count += result
      else this.#handleError(result)
    }
    if (this.state === 'open') return count
    while (batch.call(this.#engine.take, inboxAt, recordsAt, length) > 0);
    return count
  }

  /**
   * Encrypts plaintext. The caller fetches the result with `takeOutput`. Call this only after the
   * handshake.
   */
  seal(plainAt: number, length: number): void {
    const { batch, write } = this.#engine
    if (this.state === 'broken' || batch.call(write, this.#sslAt, plainAt, length) > 0) return
    this.#break()
  }

  /** Sends close_notify, which tells the peer that no more data will follow. */
  end(): void {
    if (this.state === 'handshake' || this.state === 'broken') return
    if (this.#engine.calls.SSL_shutdown(this.#ssl) < 0) this.#break()
  }

  /** True if ALPN has selected HTTP/2. */
  get isHttp2(): boolean {
    const found = Buffer.from(new ArrayBuffer(16))
    this.#engine.calls.SSL_get0_alpn_selected(this.#ssl, found, found.subarray(8))
    if (found.readUInt32LE(8) !== 2) return false
    return nativeMemory().toBuffer(found.readBigUInt64LE(0), 2).toString() === 'h2'
  }

  /** Reports whether the presented certificate is also valid for this host name or IP address. */
  covers(name: string): boolean {
    const { calls } = this.#engine
    const certificate = calls.SSL_get_certificate(this.#ssl)
    const text = cString(name)
    const flags = X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS
    const isCovered =
      certificate !== 0n &&
      (calls.X509_check_host(certificate, text, 0n, flags, null) === 1 ||
        calls.X509_check_ip_asc(certificate, text, 0) === 1)
    calls.ERR_clear_error()
    return isCovered
  }

  /** Frees the session. No method may be called afterwards. */
  free(): void {
    this.#engine.calls.SSL_free(this.#ssl)
  }

  #continueHandshake(): void {
    const result = this.#engine.calls.SSL_do_handshake(this.#ssl)
    if (result === 1) this.state = 'open'
    else this.#handleError(result)
  }

  #handleError(result: number): void {
    const { batch, error } = this.#engine
    const why = batch.call(error, this.#sslAt, result)
    if (why === SSL_ERROR_ZERO_RETURN && this.state === 'open') this.state = 'ended'
    else if (why !== SSL_ERROR_WANT_READ) this.#break()
  }

  #break(): void {
    this.state = 'broken'
    // This also clears the thread's OpenSSL error queue. A leftover error would be mistaken for a
    // failure of the next session.
    this.failure = takeOpenSslError()
  }
}
