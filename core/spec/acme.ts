// Validates the ACME settings that users supply. Also checks the format of the data that agents
// receive from an ACME server. Error messages never include a key.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { withoutCredentials } from '../base/url-credentials.ts'
import { type AcmeChange, type AcmeSettings, acceptsPrivateNames } from '../object/cluster.ts'

/** The longest address that SMTP can carry (RFC 5321, 4.5.3.1.3). */
const emailCharactersMax = 254
/** One ASCII address, without the characters that have a meaning in a mailto URL (RFC 6068). */
const emailForm =
  /^[\w!$'*+=~-]+(?:\.[\w!$'*+=~-]+)*@(?:[a-z\d](?:[a-z\d-]*[a-z\d])?\.)+[a-z](?:[a-z\d-]*[a-z\d])?$/i

/**
 * Applies a change to the settings. The private names and the trusted roots are dropped when the
 * server's host or port changes, so that private names never reach a new server by accident.
 */
export function changedAcme(before: AcmeSettings, change: AcmeChange): AcmeSettings {
  const { directoryUrl, binding } = change.server ?? before
  const kept: AcmeSettings = originOf(directoryUrl) === originOf(before.directoryUrl) ? before : {}
  return {
    ...defined({
      directoryUrl,
      binding,
      email: (change.email ?? before.email) || undefined,
      dnsSecret: (change.dnsSecret ?? before.dnsSecret) || undefined,
      trustedRoots: (change.trustedRoots ?? kept.trustedRoots) || undefined,
    }),
    ...((change.isForPrivateNames ?? kept.isForPrivateNames) ? { isForPrivateNames: true } : {}),
  }
}

function originOf(url: string | undefined): string | undefined {
  return /^https:\/\/[^/?]*/.exec(url ?? '')?.[0].toLowerCase()
}

/** Throws `invalid-argument` if the settings are invalid. */
export function validateAcme(settings: AcmeSettings): void {
  const { directoryUrl, binding, email, isForPrivateNames, trustedRoots } = settings
  if (directoryUrl !== undefined) checkUrl(directoryUrl, '--acme')
  if (email !== undefined) checkEmail(email)
  if (isForPrivateNames && !acceptsPrivateNames(settings)) {
    throw invalid(
      "--acme-private requires your own ACME server, because public certificate authorities such as Let's Encrypt reject private names: also specify --acme URL",
    )
  }
  if (trustedRoots !== undefined) {
    if (directoryUrl === undefined)
      throw invalid('--acme-ca requires an ACME server: also specify --acme URL')
    checkPem({ chain: trustedRoots })
  }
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

/** Throws `invalid-argument` unless the text is one email address. */
export function checkEmail(email: string): void {
  if (email.length > emailCharactersMax) {
    const text = `--acme-email has ${email.length} characters, but the limit is ${emailCharactersMax}`
    throw invalid(text)
  }
  if (emailForm.test(email)) return
  throw invalid(
    `--acme-email: "${sanitizeText(email, emailCharactersMax)}" is not an email address: specify one ASCII address, such as admin@example.com`,
  )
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
    `${what}: "${sanitizeText(withoutCredentials(url), 200)}" is not a URL of the form https://HOST[:PORT]/PATH`,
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
