// Parses the X.509 certificate chains of websites, including PEM files in which a user has combined
// a chain with its private key. This module does not check whether clients trust the chain.
// Everything that it returns has already been parsed by OpenSSL, so a TLS server is able to load
// the results.

import { encodeBase64Url } from '../../core/base/base64.ts'
import { CodedError } from '../../core/base/error.ts'
import { decodeText } from '../../core/base/text.ts'
import { parseTime } from '../../core/base/time.ts'
import { decodeIp } from '../linux/sockets/ip-bytes.ts'
import { isCertificate, readPrivateKey } from './crypto.ts'
import { type DerElement, formatPem, objectIds, parsePem, readDer, tags } from './der.ts'

export interface Chain {
  /**
   * The certificates in PEM format, with the site's certificate first. The other fields describe
   * that first certificate.
   */
  readonly chain: string
  /**
   * The subject alternative names in lower case, including IP addresses. The certificate's common
   * name is not included, because TLS clients ignore it.
   */
  readonly names: readonly string[]
  readonly notBeforeMs: number
  readonly notAfterMs: number
  /**
   * The ID by which the CA identifies the certificate (RFC 9773, 4.1). It is undefined if the
   * certificate has no authority key ID.
   */
  readonly renewalId: string | undefined
  /** The DER-encoded subject. */
  readonly subject: Uint8Array
}

export interface KeyedChain extends Chain {
  /** The private key in PEM (PKCS #8) format. */
  readonly key: string
}

/** Real chains have two to four certificates. */
const certificatesMax = 10
/** OpenSSL does not serve TLS with a shorter RSA key. */
const rsaBitsMin = 2048
/** Key IDs and serial numbers usually have at most 20 bytes. */
const idCharactersMax = 128
const keyTypes = ['rsa', 'rsa-pss', 'ec', 'ed25519']
const hostName = /^[\w*.-]{1,253}$/

/**
 * Parses a PEM chain that starts with the website's certificate. Throws `invalid-argument` if the
 * chain is invalid. The error message has no subject (for example, "has no certificate"), so the
 * caller must prepend the name of the input.
 */
export function readChain(text: string): Chain {
  return chainOf(certificatesIn(text))
}

/**
 * Returns the PEM certificates of a file of trusted roots, without any other text. Throws
 * `invalid-argument` with a message that starts with `what`.
 */
export function readRoots(text: string, what: string): string {
  try {
    if (text.includes('PRIVATE KEY-----'))
      throw invalid('contains a private key: supply only the root certificate')
    return readChain(text).chain
  } catch (error) {
    throw error instanceof CodedError ? invalid(`${what} ${error.message}`) : error
  }
}

/** Reports whether the private key matches the first certificate of the chain. */
export function fitsKey(site: { readonly chain: string; readonly key: string }): boolean {
  const bytes = parsePem(site.chain)[0]?.bytes
  return bytes !== undefined && isCertificate(bytes, site.key)
}

/**
 * Parses certificates and one private key in any order. The certificate that matches the key
 * becomes the website's certificate. Throws `invalid-argument` if the input is invalid. The error
 * message is a sentence without a subject, so the caller must prepend the name of the input.
 */
export function readKeyedChain(text: string): KeyedChain {
  const certificates = certificatesIn(text)
  const key = keyIn(text)
  const own = certificates.find((bytes) => isCertificate(bytes, key))
  if (own === undefined) throw invalid('has a key that belongs to none of its certificates')
  return { ...chainOf([own, ...certificates.filter((bytes) => bytes !== own)]), key }
}

function certificatesIn(text: string): readonly Uint8Array[] {
  const blocks = parsePem(text).filter(({ label }) => label === 'CERTIFICATE')
  if (blocks.length === 0) {
    throw invalid(
      'has no certificate: expected PEM data that contains "-----BEGIN CERTIFICATE-----"',
    )
  }
  if (blocks.length > certificatesMax) {
    throw invalid(
      `has ${blocks.length} certificates, but a chain may have at most ${certificatesMax}`,
    )
  }
  return blocks.map(({ bytes }, at) => {
    if (bytes !== undefined && readDer(bytes).length === 1 && isCertificate(bytes)) return bytes
    throw damaged(at)
  })
}

function keyIn(text: string): string {
  const blocks = parsePem(text).filter(({ label }) => label.endsWith('PRIVATE KEY'))
  const [block] = blocks
  if (block === undefined) {
    throw invalid(
      'has no private key: put the certificate chain and the key in one file (cat chain.pem key.pem)',
    )
  }
  if (blocks.length > 1)
    throw invalid(`has ${blocks.length} private keys: keep only the site's key`)
  if (block.label.startsWith('ENCRYPTED') || block.body.includes('Proc-Type: 4,ENCRYPTED')) {
    throw invalid('has an encrypted key: remove the passphrase (openssl pkey -in key.pem)')
  }
  const key = block.bytes && readPrivateKey(formatPem(block.label, block.bytes))
  if (key === undefined)
    throw invalid('has a private key that is damaged or cannot be used for TLS')
  if (!keyTypes.includes(key.type)) {
    throw invalid(`has a key of type ${key.type}: clients require RSA or ECDSA`)
  }
  if (key.bits !== undefined && key.bits < rsaBitsMin) {
    throw invalid(`has an RSA key of ${key.bits} bits: at least ${rsaBitsMin} are needed`)
  }
  return key.pem
}

/** Reads the fields of the first certificate (RFC 5280, 4.1). */
function chainOf(certificates: readonly Uint8Array[]): Chain {
  const [whole] = readDer(certificates[0])
  const fields = inside(inside(whole)[0]).filter(({ tag }) => tag !== tags.version)
  const [serial, , , validity, subject] = fields
  const [notBeforeMs, notAfterMs] = inside(validity).map(timeOf)
  if (serial === undefined || subject === undefined) throw damaged(0)
  if (notBeforeMs === undefined || notAfterMs === undefined) throw damaged(0)
  const extensions = inside(inside(fields.find(({ tag }) => tag === tags.extensions))[0])
  const keyId = listIn(extensions, 'authorityKeyId').find(({ tag }) => tag === tags.keyId)
  return {
    chain: certificates.map((bytes) => formatPem('CERTIFICATE', bytes)).join(''),
    names: listIn(extensions, 'subjectAltName').flatMap((name) => nameOf(name) ?? []),
    notBeforeMs,
    notAfterMs,
    subject: subject.whole,
    renewalId: renewalIdOf([keyId, serial]),
  }
}

function renewalIdOf(parts: readonly (DerElement | undefined)[]): string | undefined {
  const texts = parts.map((part) => encodeBase64Url(part?.content ?? new Uint8Array()))
  const isUsable = texts.every(({ length }) => length > 0 && length <= idCharactersMax)
  return isUsable ? texts.join('.') : undefined
}

function inside(element: DerElement | undefined): readonly DerElement[] {
  return readDer(element?.content)
}

/** Returns the elements of the sequence that is the value of the given extension. */
function listIn(
  extensions: readonly DerElement[],
  id: keyof typeof objectIds,
): readonly DerElement[] {
  const found = extensions
    .map(inside)
    .find(([name]) => name?.content.join() === objectIds[id].join())
  return inside(inside(found?.at(-1))[0])
}

function nameOf({ tag, content }: DerElement): string | undefined {
  if (tag === tags.ipAddress) return decodeIp(Buffer.from(content))
  const text = tag === tags.dnsName ? decodeText(content) : undefined
  return text !== undefined && hostName.test(text) ? text.toLowerCase() : undefined
}

function timeOf({ tag, content }: DerElement): number | undefined {
  const text = decodeText(content) ?? ''
  // Two-digit years from 50 to 99 are in the 20th century (RFC 5280, 4.1.2.5.1).
  const century = tag !== tags.utcTime ? '' : text < '50' ? '20' : '19'
  const digits = /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z$/
  return parseTime((century + text).replace(digits, '$1-$2-$3T$4:$5:$6Z'))
}

function damaged(at: number): CodedError {
  return invalid(`has a damaged certificate at position ${at + 1} of the chain`)
}

function invalid(why: string): CodedError {
  return new CodedError('invalid-argument', why)
}
