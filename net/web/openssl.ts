// Binds the OpenSSL TLS functions that the Node executable exports. Also defines the values of the
// macros from openssl/ssl.h and bio.h.

import { bindFunctions } from '../native/ffi.ts'

const signatures = {
  TLS_server_method: { arguments: [], return: 'pointer' },
  TLS_client_method: { arguments: [], return: 'pointer' },
  SSL_CTX_new: { arguments: ['pointer'], return: 'pointer' },
  SSL_CTX_free: { arguments: ['pointer'], return: 'void' },
  SSL_CTX_ctrl: { arguments: ['pointer', 'int32', 'int64', 'pointer'], return: 'int64' },
  SSL_CTX_set_options: { arguments: ['pointer', 'uint64'], return: 'uint64' },
  SSL_CTX_set_cipher_list: { arguments: ['pointer', 'pointer'], return: 'int32' },
  SSL_CTX_set_ciphersuites: { arguments: ['pointer', 'pointer'], return: 'int32' },
  SSL_CTX_set_num_tickets: { arguments: ['pointer', 'uint64'], return: 'int32' },
  SSL_CTX_set_alpn_select_cb: { arguments: ['pointer', 'pointer', 'pointer'], return: 'void' },
  SSL_CTX_use_certificate: { arguments: ['pointer', 'pointer'], return: 'int32' },
  SSL_CTX_use_PrivateKey: { arguments: ['pointer', 'pointer'], return: 'int32' },
  SSL_CTX_check_private_key: { arguments: ['pointer'], return: 'int32' },
  SSL_select_next_proto: {
    arguments: ['pointer', 'pointer', 'pointer', 'uint32', 'pointer', 'uint32'],
    return: 'int32',
  },
  SSL_new: { arguments: ['pointer'], return: 'pointer' },
  SSL_free: { arguments: ['pointer'], return: 'void' },
  SSL_ctrl: { arguments: ['pointer', 'int32', 'int64', 'pointer'], return: 'int64' },
  SSL_set_bio: { arguments: ['pointer', 'pointer', 'pointer'], return: 'void' },
  SSL_set_accept_state: { arguments: ['pointer'], return: 'void' },
  SSL_set_connect_state: { arguments: ['pointer'], return: 'void' },
  SSL_do_handshake: { arguments: ['pointer'], return: 'int32' },
  SSL_read: { arguments: ['pointer', 'pointer', 'int32'], return: 'int32' },
  SSL_write: { arguments: ['pointer', 'pointer', 'int32'], return: 'int32' },
  SSL_shutdown: { arguments: ['pointer'], return: 'int32' },
  SSL_get_error: { arguments: ['pointer', 'int32'], return: 'int32' },
  SSL_get0_alpn_selected: { arguments: ['pointer', 'pointer', 'pointer'], return: 'void' },
  SSL_get_certificate: { arguments: ['pointer'], return: 'pointer' },
  BIO_s_mem: { arguments: [], return: 'pointer' },
  BIO_new: { arguments: ['pointer'], return: 'pointer' },
  BIO_new_mem_buf: { arguments: ['pointer', 'int32'], return: 'pointer' },
  BIO_up_ref: { arguments: ['pointer'], return: 'int32' },
  BIO_free: { arguments: ['pointer'], return: 'int32' },
  BIO_read: { arguments: ['pointer', 'pointer', 'int32'], return: 'int32' },
  BIO_write: { arguments: ['pointer', 'pointer', 'int32'], return: 'int32' },
  BIO_ctrl_pending: { arguments: ['pointer'], return: 'uint64' },
  PEM_read_bio_X509: { arguments: ['pointer', 'pointer', 'pointer', 'pointer'], return: 'pointer' },
  PEM_read_bio_PrivateKey: {
    arguments: ['pointer', 'pointer', 'pointer', 'pointer'],
    return: 'pointer',
  },
  X509_free: { arguments: ['pointer'], return: 'void' },
  X509_check_host: {
    arguments: ['pointer', 'pointer', 'uint64', 'uint32', 'pointer'],
    return: 'int32',
  },
  X509_check_ip_asc: { arguments: ['pointer', 'pointer', 'uint32'], return: 'int32' },
  EVP_PKEY_free: { arguments: ['pointer'], return: 'void' },
  ERR_get_error: { arguments: [], return: 'uint64' },
  ERR_error_string_n: { arguments: ['uint64', 'pointer', 'uint64'], return: 'void' },
  RAND_bytes: { arguments: ['pointer', 'int32'], return: 'int32' },
  ERR_clear_error: { arguments: [], return: 'void' },
} as const

export const SSL_CTRL_MODE = 33
export const SSL_CTRL_SET_TLSEXT_TICKET_KEYS = 59
export const SSL_CTRL_SET_SESS_CACHE_MODE = 44
export const SSL_CTRL_SET_TLSEXT_HOSTNAME = 55
export const SSL_CTRL_CHAIN_CERT = 89
export const SSL_CTRL_SET_MIN_PROTO_VERSION = 123
export const SSL_MODE_NO_AUTO_CHAIN = 0x8n
export const SSL_MODE_RELEASE_BUFFERS = 0x10n
export const SSL_OP_NO_COMPRESSION = 1n << 17n
export const SSL_OP_PRIORITIZE_CHACHA = 1n << 21n
export const SSL_OP_CIPHER_SERVER_PREFERENCE = 1n << 22n
export const SSL_OP_NO_RENEGOTIATION = 1n << 30n
export const SSL_ERROR_WANT_READ = 2
export const SSL_ERROR_ZERO_RETURN = 6
export const SSL_TLSEXT_ERR_OK = 0
export const SSL_TLSEXT_ERR_ALERT_FATAL = 2
export const OPENSSL_NPN_NEGOTIATED = 1
export const TLS1_2_VERSION = 0x0303n
export const X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS = 0x4

export type OpenSsl = ReturnType<typeof bindFunctions<typeof signatures>>

let functions: OpenSsl | undefined

/** Returns the bound functions. Throws `unavailable` if Node lacks node:ffi. */
export function openSsl(): OpenSsl {
  functions ??= bindFunctions(signatures)
  return functions
}

/** Returns the text of this thread's oldest OpenSSL error, and clears the error queue. */
export function takeOpenSslError(): string {
  const calls = openSsl()
  const text = Buffer.alloc(256)
  calls.ERR_error_string_n(calls.ERR_get_error(), text, BigInt(text.length))
  calls.ERR_clear_error()
  return text.toString('latin1', 0, text.indexOf(0))
}
