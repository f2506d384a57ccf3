// One TLS connection of OpenSSL, from memory to memory: the system calls are the caller's, who so makes one for many
// records. All sessions of the thread share two memory BIOs, which are empty between any two calls.
//
//   open:  records --> inbox --SSL_read--> plain bytes       what it has to answer waits in the outbox: takeOutput
//   seal:  plain bytes --SSL_write--> outbox --> takeOutput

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

/** The most plain bytes of one record (RFC 8446, 5.1). */
export const recordBytesMax = 16_384

/** What all sessions of a thread share. Addresses are plain numbers, for the syscall batch. */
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

  /** Moves what is to be sent out of the outbox; 0 when that is empty. */
  takeOutput(at: number, room: number): number {
    return Math.max(0, this.batch.call(this.take, this.outboxAt, at, room))
  }

  close(): void {
    this.calls.BIO_free(this.inbox)
    this.calls.BIO_free(this.outbox)
  }
}

export class TlsSession {
  /** `ended`: the other side has said so; we may go on writing. After `broken` nothing is left to do but `free`. */
  state: 'handshake' | 'open' | 'ended' | 'broken' = 'handshake'
  readonly #engine: TlsEngine
  readonly #ssl: bigint
  readonly #sslAt: number

  /** As a client if it is given the server's name, or '' for none. Throws unavailable. */
  constructor(engine: TlsEngine, context: bigint, serverName?: string) {
    const { calls, inbox, outbox } = engine
    const ssl = calls.SSL_new(context)
    if (ssl === 0n) throw new CodedError('unavailable', `no TLS session: ${takeOpenSslError()}`)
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

  /** Takes what has come, and returns how many plain bytes it has written to `plainAt`: at most a record more. */
  open(recordsAt: number, length: number, plainAt: number): number {
    const { batch, give, read, pending, inboxAt } = this.#engine
    if (length > 0) batch.call(give, inboxAt, recordsAt, length)
    if (this.state === 'handshake') this.#shake()
    let count = 0
    // OpenSSL takes one record at a time, and keeps the beginning of one that is not whole.
    while (this.state === 'open' && batch.call(pending, inboxAt) > 0) {
      const result = batch.call(read, this.#sslAt, plainAt + count, recordBytesMax)
      if (result > 0) count += result
      else this.#judge(result)
    }
    if (this.state === 'open') return count
    while (batch.call(this.#engine.take, inboxAt, recordsAt, length) > 0);
    return count
  }

  /** Only after the handshake. */
  seal(plainAt: number, length: number): void {
    const { batch, write } = this.#engine
    if (this.state === 'broken' || batch.call(write, this.#sslAt, plainAt, length) > 0) return
    this.#break()
  }

  /** Says that nothing more will come (close_notify). */
  end(): void {
    if (this.state === 'handshake' || this.state === 'broken') return
    if (this.#engine.calls.SSL_shutdown(this.#ssl) < 0) this.#break()
  }

  /** True if both have agreed on HTTP/2. */
  get isHttp2(): boolean {
    const found = Buffer.from(new ArrayBuffer(16))
    this.#engine.calls.SSL_get0_alpn_selected(this.#ssl, found, found.subarray(8))
    if (found.readUInt32LE(8) !== 2) return false
    return nativeMemory().toBuffer(found.readBigUInt64LE(0), 2).toString() === 'h2'
  }

  /** True if the certificate that was shown is good for this name or address too. */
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

  /** Once, and nothing may be called afterwards. */
  free(): void {
    this.#engine.calls.SSL_free(this.#ssl)
  }

  #shake(): void {
    const result = this.#engine.calls.SSL_do_handshake(this.#ssl)
    if (result === 1) this.state = 'open'
    else this.#judge(result)
  }

  #judge(result: number): void {
    const { batch, error } = this.#engine
    const why = batch.call(error, this.#sslAt, result)
    if (why === SSL_ERROR_ZERO_RETURN && this.state === 'open') this.state = 'ended'
    else if (why !== SSL_ERROR_WANT_READ) this.#break()
  }

  #break(): void {
    this.state = 'broken'
    // What stays in the thread's queue would be taken for the next session's failure.
    this.#engine.calls.ERR_clear_error()
  }
}
