// Trust root: the cluster's public key as an X.509 certificate. Nodes do not use it, they know each other by the table
// of members; but clients of the Docker API read TLSInfo, show the PEM in it, and compare it.
//
//   Certificate { TBSCertificate, Ed25519, signature }          DER (X.690), RFC 5280, RFC 8410
//   TBSCertificate { v3, serial, Ed25519, CN=swarm-ca, 1970 .. 9999, CN=swarm-ca, key,
//                    may sign certificates and lists, is a CA, key id }
//
// Equal keys give equal bytes, whichever manager makes them. Nothing in a cluster expires by the
// calendar, so the dates are the widest that the format knows.

import { encodeText } from '../../core/base/text.ts'
import type { KeyPair } from './crypto.ts'
import { sha256, sign } from './crypto.ts'
import { der, derExtension, formatPem, objectIds } from './der.ts'

export interface TrustRoot {
  /** The certificate as PEM, with a line end. */
  readonly certificate: string
  /** DER of the issuer's name and of its key. */
  readonly subject: Uint8Array
  readonly publicKey: Uint8Array
}

const yes = [0xff]
const keyIdBytes = 20
const serialBytes = 16

const subject = der('sequence', [
  der('set', [
    der('sequence', [
      der('objectId', objectIds.commonName),
      der('printableString', encodeText('swarm-ca')),
    ]),
  ]),
])
const algorithm = der('sequence', [der('objectId', objectIds.ed25519)])

/** The name and the key of the issuer, which need no signature. */
export function issuerOf(publicKey: Uint8Array): Omit<TrustRoot, 'certificate'> {
  const key = der('sequence', [algorithm, der('bitString', [0, ...publicKey])])
  return { subject, publicKey: key }
}

/** The cluster's key as a certificate that it has signed itself. */
export function trustRootOf(key: KeyPair): TrustRoot {
  const issuer = issuerOf(key.publicKey)
  const digest = sha256(key.publicKey)
  const body = der('sequence', [
    der('version', [der('integer', [2])]),
    // A serial number is positive.
    der('integer', [0x01, ...digest.subarray(0, serialBytes)]),
    algorithm,
    subject,
    der('sequence', [
      der('utcTime', encodeText('700101000000Z')),
      der('generalizedTime', encodeText('99991231235959Z')),
    ]),
    subject,
    issuer.publicKey,
    der('extensions', [
      der('sequence', [
        derExtension('keyUsage', true, der('bitString', [1, 0x06])),
        derExtension('basicConstraints', true, der('sequence', [der('boolean', yes)])),
        derExtension('subjectKeyId', false, der('octetString', digest.subarray(0, keyIdBytes))),
      ]),
    ]),
  ])
  const signature = der('bitString', [0, ...sign(key.privateKey, body)])
  const whole = der('sequence', [body, algorithm, signature])
  return { ...issuer, certificate: formatPem('CERTIFICATE', whole) }
}
