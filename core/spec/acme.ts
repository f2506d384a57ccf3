// Validates the ACME settings that users supply. Also checks the format of the data that agents
// receive from an ACME server. Error messages never include a key.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import type { AcmeSettings } from '../object/cluster.ts'

/** Throws `invalid-argument` if the settings are invalid. */
export function validateAcme({ directoryUrl, binding }: AcmeSettings): void {
  if (directoryUrl !== undefined) checkUrl(directoryUrl, '--acme')
  if (binding === undefined) return
  if (directoryUrl === undefined)
    throw invalid('--acme-eab requires an ACME server: also specify --acme URL')
  const { keyId, key } = binding
  const max = limits.acmeUrlCharactersMax
  if (!/^[!-~]+$/.test(keyId) || !/^[\w-]+={0,2}$/.test(key) || keyId.length + key.length > max) {
    throw invalid(
      `--acme-eab must be KID:KEY as issued by the certificate authority, with the key in base64url and at most ${max} characters in total`,
    )
  }
}

/**
 * Throws `invalid-argument` unless the URL is a valid HTTPS URL. ACME requires HTTPS (RFC 8555, 6.1).
 */
export function checkUrl(url: string, what: string): void {
  const max = limits.acmeUrlCharactersMax
  if (url.length > max)
    throw invalid(`${what} has ${url.length} characters, but the limit is ${max}`)
  if (/^[a-z]+:\/\/[^/]*@/i.test(url))
    throw invalid(`${what} contains a user name, which ACME does not use: remove it`)
  const form = /^https:\/\/(?:\[[\da-fA-F:.]+\]|[\w.-]+)(?::(\d{1,5}))?(?:[/?][!-~]*)?$/.exec(url)
  if (form !== null && Number(form[1] ?? 443) <= limits.portMax) return
  throw invalid(
    `${what}: "${sanitizeText(url, 200)}" is not a URL of the form https://HOST[:PORT]/PATH`,
  )
}

/**
 * Checks only the PEM markers and lengths, because core does not parse X.509. Throws
 * `invalid-argument`.
 */
export function checkPem({ chain, key }: { readonly chain?: string; readonly key?: string }): void {
  const max = limits.pemCharactersMax
  if (
    chain !== undefined &&
    !(chain.includes('-----BEGIN CERTIFICATE-----') && chain.length <= max)
  ) {
    throw invalid(`a chain must consist of PEM certificates and have at most ${max} characters`)
  }
  // A chain is public, so it must not contain a private key.
  if (chain?.includes('PRIVATE KEY-----')) throw invalid('a chain must not contain a private key')
  if (
    key !== undefined &&
    !(/-----BEGIN (?:\w+ )?PRIVATE KEY-----/.test(key) && key.length <= max)
  ) {
    throw invalid(`a key must be a PEM private key with at most ${max} characters`)
  }
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}
