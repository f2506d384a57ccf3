// X.509 for web sites, read: what a chain of certificates says of its site, and a chain with its key as people bring
// them in one file. Whether anybody trusts it is for clients to say. OpenSSL has read all that leaves here, so a
// server can be given it.

import { encodeBase64Url } from '../../core/base/base64.ts'
import { CodedError } from '../../core/base/error.ts'
import { decodeText } from '../../core/base/text.ts'
import { parseTime } from '../../core/base/time.ts'
import { decodeIp } from '../linux/sockets/ip-bytes.ts'
import { isCertificate, readPrivateKey } from './crypto.ts'
import { type DerElement, formatPem, objectIds, parsePem, readDer, tags } from './der.ts'

export interface Chain {
  /** PEM and nothing else, the site's certificate first. All that follows is of that one. */
  readonly chain: string
  /** Its alternative names in lower case, and its addresses. Clients do not look at the common name. */
  readonly names: readonly string[]
  readonly notBeforeMs: number
  readonly notAfterMs: number
  /** By which its authority knows it (RFC 9773, 4.1); undefined if it does not name the authority's key. */
  readonly renewalId: string | undefined
  /** DER. */
  readonly subject: Uint8Array
}

export interface KeyedChain extends Chain {
  /** PEM, PKCS #8. */
  readonly key: string
}

/** Real ones have two to four. */
const certificatesMax = 10
/** OpenSSL serves with no shorter one. */
const rsaBitsMin = 2048
/** Key ids and serial numbers have 20 bytes, as a rule. */
const idCharactersMax = 128
const keyTypes = ['rsa', 'rsa-pss', 'ec', 'ed25519']
const hostName = /^[\w*.-]{1,253}$/

/** Reads the certificates of a PEM text, the site's first. Throws invalid-argument, with words that follow "it". */
export function readChain(text: string): Chain {
  return chainOf(certificatesIn(text))
}

/** True if the first certificate of a chain is for that private key. */
export function fitsKey(site: { readonly chain: string; readonly key: string }): boolean {
  const bytes = parsePem(site.chain)[0]?.bytes
  return bytes !== undefined && isCertificate(bytes, site.key)
}

/**
 * Reads certificates and one private key, in any order: the site's is the one that fits the key. Throws
 * invalid-argument, with words that follow "it".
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
    throw invalid('has no certificate: PEM is expected, with "-----BEGIN CERTIFICATE-----"')
  }
  if (blocks.length > certificatesMax) {
    throw invalid(`has ${blocks.length} certificates, and a chain at most ${certificatesMax}`)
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
    throw invalid('has no private key: put chain and key into one file (cat chain.pem key.pem)')
  }
  if (blocks.length > 1) throw invalid(`has ${blocks.length} private keys: keep the site's alone`)
  if (block.label.startsWith('ENCRYPTED') || block.body.includes('Proc-Type: 4,ENCRYPTED')) {
    throw invalid('has an encrypted key: take the password off (openssl pkey -in key.pem)')
  }
  const key = block.bytes && readPrivateKey(formatPem(block.label, block.bytes))
  if (key === undefined) throw invalid('has a private key that is damaged, or not one for TLS')
  if (!keyTypes.includes(key.type)) {
    throw invalid(`has a key of the kind ${key.type}: clients take RSA or ECDSA`)
  }
  if (key.bits !== undefined && key.bits < rsaBitsMin) {
    throw invalid(`has an RSA key of ${key.bits} bits: at least ${rsaBitsMin} are needed`)
  }
  return key.pem
}

/** RFC 5280, 4.1. */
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

/** What the sequence holds that is the value of an extension. */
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
  // RFC 5280, 4.1.2.5.1.
  const century = tag !== tags.utcTime ? '' : text < '50' ? '20' : '19'
  const digits = /^(\d{4})(\d\d)(\d\d)(\d\d)(\d\d)(\d\d)Z$/
  return parseTime((century + text).replace(digits, '$1-$2-$3T$4:$5:$6Z'))
}

function damaged(at: number): CodedError {
  return invalid(`has a certificate that is damaged (number ${at + 1})`)
}

function invalid(why: string): CodedError {
  return new CodedError('invalid-argument', why)
}
