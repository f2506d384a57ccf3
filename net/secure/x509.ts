// X.509 for web sites, made: requests to an authority (PKCS #10, RFC 2986), the cluster's own root, and certificates
// under it (RFC 5280). Keys are ECDSA on P-256, in PEM. Reading them is left to x509-chain.ts.
//
// A site's subject is empty: clients look at the alternative names alone, and a common name has room for neither a
// long name nor, at Let's Encrypt, an address. What clients ask besides is there: the purpose "server" and a life of
// at most 398 days (Apple), key ids that lead to the root (Go, OpenSSL's strict mode), a serial that never comes twice
// (Firefox).

import { parseIp } from '../../core/base/address.ts'
import { assert, present } from '../../core/base/assert.ts'
import { encodeText } from '../../core/base/text.ts'
import { formatTime } from '../../core/base/time.ts'
import { encodeIp } from '../linux/sockets/ip-bytes.ts'
import { makeP256Key, makeRandomBytes, readPrivateKey, sha256, signP256 } from './crypto.ts'
import { der, derExtension, formatPem, objectIds } from './der.ts'
import { readChain } from './x509-chain.ts'

/** Both PEM. */
export interface Root {
  readonly certificate: string
  readonly key: string
}

export interface Validity {
  readonly notBeforeMs: number
  readonly notAfterMs: number
}

/** A root is put into devices by hand, and may be made by a machine that does not know the date: 1970 to 9999. */
const forever: Validity = { notBeforeMs: 0, notAfterMs: 253_402_300_799_000 }
const keyIdBytes = 20
const serialBytes = 16
const commonNameMax = 64
/** RFC 5280, 4.1.2.5: from then on the year has four digits. */
const longYearMin = 2050

const algorithm = der('sequence', [der('objectId', objectIds.ecdsaWithSha256)])
const nobody = der('sequence', [])

/** A request for a certificate of that key, DER. Names are in ASCII, or IP addresses. */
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

/** A new root that may sign for sites, and for no other authority. `name` is what devices show in their lists. */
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
      // It signs certificates and lists of revoked ones.
      derExtension('keyUsage', true, der('bitString', [1, 0x06])),
      derExtension('basicConstraints', true, isLastAuthority),
    ],
  })
  return { certificate: formatPem('CERTIFICATE', signed(body, key)), key }
}

/** The certificate of a site for a public key (SubjectPublicKeyInfo, DER), PEM. */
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
      // It signs handshakes.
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

/** SubjectPublicKeyInfo of a private key that is known to be one, DER. */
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
    // A serial number is positive, and has no zero in front.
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

/** Critical, as it must be beside an empty subject (RFC 5280, 4.2.1.6). */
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
