// Parses --insecure-registry and --registry-mirror, which have the same syntax as in dockerd.

import { formatCidr, parseCidr, subnetOf } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'

export interface RegistrySettings {
  /**
   * The registries ("host", "host:port" or a subnet) that may be used without TLS or without
   * certificate verification.
   */
  readonly insecure: readonly string[]
  /** The mirrors that are tried before Docker Hub. Each URL ends in a slash. */
  readonly mirrors: readonly string[]
}

/** Parses a host with an optional port, or a subnet. Throws `invalid-argument` for any other text. */
export function parseInsecureRegistry(text: string): string {
  const plain = text.replace(/^https?:\/\//i, '').toLowerCase()
  const subnet = parseCidr(plain)
  if (subnet !== undefined) return formatCidr(subnetOf(subnet))
  if (/^(\[[0-9a-f:]+\]|[\w.-]+)(:\d{1,5})?$/.test(plain)) return plain
  throw invalid('must be HOST, HOST:PORT or a subnet such as 10.0.0.0/8')
}

/** Parses a mirror URL by dockerd's rules. Throws `invalid-argument` for an invalid URL. */
export function parseMirror(text: string): string {
  const url = /^https?:\/\//i.test(text) ? URL.parse(text) : null
  if (url === null) throw invalid('must be a URL: https://HOST or http://HOST')
  if (url.username !== '' || url.password !== '') {
    throw invalid(
      'must not contain a user name or password: mirrors are accessed without credentials',
    )
  }
  if (url.search !== '' || url.hash !== '') throw invalid('must not contain a query or a fragment')
  return url.href.replace(/\/*$/, '/')
}

function invalid(why: string): CodedError {
  return new CodedError('invalid-argument', why)
}
