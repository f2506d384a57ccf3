// Creates a key and a certificate for a test site.

import { makeP256Key } from '../../../net/secure/crypto.ts'
import { certify, publicKeyOf, type Root } from '../../../net/secure/x509.ts'

const dayMs = 86_400_000

/** Returns a new key and its certificate under the root, both in PEM. It is valid from 30 days ago for another year. */
export function makeSite(options: {
  readonly root: Root
  readonly names: readonly string[]
  readonly nowMs: number
}): { readonly chain: string; readonly key: string } {
  const { root, names, nowMs } = options
  const key = makeP256Key()
  const validity = { notBeforeMs: Math.max(0, nowMs - 30 * dayMs), notAfterMs: nowMs + 365 * dayMs }
  return { chain: certify({ root, names, publicKey: publicKeyOf(key), validity }), key }
}
