// Creates X.509 objects for websites: certificate signing requests (PKCS #10, RFC 2986), the root
// of the cluster's internal CA, and certificates signed by that root (RFC 5280). Keys are ECDSA
// P-256 in PEM format. x509-chain.ts parses certificates.
//
// The subject of a site's certificate is empty, because clients check only the subject alternative
// names. Besides, the subject's common name cannot hold a long host name, and Let's Encrypt does
// not accept an IP address there.
//
// The certificates meet these client requirements:
// - Apple requires the serverAuth purpose and a lifetime of at most 398 days.
// - Go and OpenSSL's strict mode require key IDs that lead to the root.
// - Firefox requires unique serial numbers.

import { parseIp } from '../../core/base/address.ts'
import { assert, present } from '../../core/base/assert.ts'
import { encodeText } from '../../core/base/text.ts'
import { formatTime } from '../../core/base/time.ts'
import { encodeIp } from '../linux/sockets/ip-bytes.ts'
import { makeP256Key, makeRandomBytes, readPrivateKey, sha256, signP256 } from './crypto.ts'
import { der, derExtension, formatPem, objectIds } from './der.ts'
import { readChain } from './x509-chain.ts'

/** The root certificate of the internal CA and its private key, both in PEM format. */
export interface Root {
  readonly certificate: string
  readonly key: string
}

export interface Validity {
  readonly notBeforeMs: number
  readonly notAfterMs: number
}

/**
 * A root certificate is valid from 1970 to 9999. It never expires, because users would have to
 * replace an expired certificate manually. The validity starts in 1970, because the node that
 * creates the certificate might have a wrong clock.
 */
const forever: Validity = { notBeforeMs: 0, notAfterMs: 253_402_300_799_000 }
const keyIdBytes = 20
const serialBytes = 16
const commonNameMax = 64
/** The first year that is encoded with four digits in a date (RFC 5280, 4.1.2.5). */
const longYearMin = 2050

const algorithm = der('sequence', [der('objectId', objectIds.ecdsaWithSha256)])
const nobody = der('sequence', [])

/**
 * Creates a DER-encoded certificate signing request for the key. Each name is an ASCII host name or
 * an IP address.
 */
export function makeRequest(options: {
  readonly key: string
  readonly names: readonly string[]
}): Uint8Array {
  const wanted = der('sequence', [
    der('objectId', objectIds.extensionRequest),
    der('set', [der('sequence', [alternativeNames(options.names)])]),
  ])
  const body = der('sequence', [
    ...[der('integer', [0]), nobody, publicKeyOf(options.key)],
    der('attributes', [wanted]),
  ])
  return signed(body, options.key)
}

/**
 * Creates a root CA that can sign site certificates but no intermediate CAs. Devices display `name`
 * in their lists of trusted roots.
 */
export function makeRoot(name: string): Root {
  assert(name.length > 0 && name.length <= commonNameMax, 'a common name has 1 to 64 characters')
  const key = makeP256Key()
  const publicKey = publicKeyOf(key)
  const commonName = [der('objectId', objectIds.commonName), der('utf8String', encodeText(name))]
  const subject = der('sequence', [der('set', [der('sequence', commonName)])])
  const isLastAuthority = der('sequence', [der('boolean', [0xff]), der('integer', [0])])
  const body = bodyOf({
    issuer: subject,
    subject,
    publicKey,
    validity: forever,
    extensions: [
      // The key may sign certificates and revocation lists.
      derExtension('keyUsage', true, der('bitString', [1, 0x06])),
      derExtension('basicConstraints', true, isLastAuthority),
    ],
  })
  return { certificate: formatPem('CERTIFICATE', signed(body, key)), key }
}

/**
 * Issues a site certificate in PEM format for a public key, which is given as a DER-encoded
 * SubjectPublicKeyInfo.
 */
export function certify(options: {
  readonly root: Root
  readonly names: readonly string[]
  readonly publicKey: Uint8Array
  readonly validity: Validity
}): string {
  const { root, names, publicKey, validity } = options
  const rootKeyId = der('keyId', keyIdOf(publicKeyOf(root.key)))
  const body = bodyOf({
    issuer: readChain(root.certificate).subject,
    subject: nobody,
    publicKey,
    validity,
    extensions: [
      // The key may create digital signatures, which TLS handshakes require.
      derExtension('keyUsage', true, der('bitString', [7, 0x80])),
      derExtension('basicConstraints', true, der('sequence', [])),
      derExtension(
        'extendedKeyUsage',
        false,
        der('sequence', [der('objectId', objectIds.serverAuth)]),
      ),
      derExtension('authorityKeyId', false, der('sequence', [rootKeyId])),
      alternativeNames(names),
    ],
  })
  return formatPem('CERTIFICATE', signed(body, root.key))
}

/** Returns the DER-encoded SubjectPublicKeyInfo of a private key, which must be valid. */
export function publicKeyOf(key: string): Uint8Array {
  return present(readPrivateKey(key), 'a private key').publicKey
}

function bodyOf(fields: {
  readonly issuer: Uint8Array
  readonly subject: Uint8Array
  readonly publicKey: Uint8Array
  readonly validity: Validity
  readonly extensions: readonly Uint8Array[]
}): Uint8Array {
  const { issuer, subject, publicKey, validity, extensions } = fields
  const keyId = derExtension('subjectKeyId', false, der('octetString', keyIdOf(publicKey)))
  return der('sequence', [
    der('version', [der('integer', [2])]),
    // The leading byte keeps the serial number positive and avoids a leading zero.
    der('integer', [0x01, ...makeRandomBytes(serialBytes)]),
    ...[algorithm, issuer],
    der('sequence', [timeOf(validity.notBeforeMs), timeOf(validity.notAfterMs)]),
    ...[subject, publicKey],
    der('extensions', [der('sequence', [...extensions, keyId])]),
  ])
}

function signed(body: Uint8Array, key: string): Uint8Array {
  return der('sequence', [body, algorithm, der('bitString', [0, ...signP256(key, body, 'der')])])
}

/**
 * Encodes the subjectAltName extension. It must be critical because the subject is empty (RFC 5280,
 * 4.2.1.6).
 */
function alternativeNames(names: readonly string[]): Uint8Array {
  assert(names.length > 0, 'a certificate has a name')
  const each = names.map((name) => {
    if (parseIp(name) !== undefined) return der('ipAddress', encodeIp(name).bytes)
    assert(/^[!-~]+$/.test(name), 'names in certificates are ASCII')
    return der('dnsName', encodeText(name))
  })
  return derExtension('subjectAltName', true, der('sequence', each))
}

function keyIdOf(publicKey: Uint8Array): Uint8Array {
  return sha256(publicKey).subarray(0, keyIdBytes)
}

function timeOf(ms: number): Uint8Array {
  const digits = formatTime(ms).replace(/\D/g, '').slice(0, 'YYYYMMDDhhmmss'.length)
  return Number(digits.slice(0, 4)) < longYearMin
    ? der('utcTime', encodeText(`${digits.slice(2)}Z`))
    : der('generalizedTime', encodeText(`${digits}Z`))
}
