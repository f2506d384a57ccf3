// Presents the cluster's public key as an X.509 root certificate. Nodes do not use it, because they
// authenticate each other with the member table. It exists for Docker API clients, which read,
// display and compare the PEM in TLSInfo.
//
//   Certificate { TBSCertificate, Ed25519, signature }          DER (X.690), RFC 5280, RFC 8410
//   TBSCertificate { v3, serial, Ed25519, CN=swarm-ca, 1970 .. 9999, CN=swarm-ca, key,
//                    may sign certificates and CRLs, is a CA, key ID }
//
// The encoding is deterministic, so every manager produces the same bytes for the same key. Cluster
// credentials have no expiry date, so the validity period spans 1970 to 9999.

import { encodeText } from '../../core/base/text.ts'
import type { KeyPair } from './crypto.ts'
import { sha256, sign } from './crypto.ts'
import { der, derExtension, formatPem, objectIds } from './der.ts'

export interface TrustRoot {
  /** The certificate in PEM format, ending with a newline. */
  readonly certificate: string
  /** The issuer's name and public key, both DER-encoded. */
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

/**
 * Returns the issuer's name and public key. The private key is not needed for these values,
 * although it is needed for the certificate.
 */
export function issuerOf(publicKey: Uint8Array): Omit<TrustRoot, 'certificate'> {
  const key = der('sequence', [algorithm, der('bitString', [0, ...publicKey])])
  return { subject, publicKey: key }
}

/** Returns a self-signed certificate for the cluster's key. */
export function trustRootOf(key: KeyPair): TrustRoot {
  const issuer = issuerOf(key.publicKey)
  const digest = sha256(key.publicKey)
  const body = der('sequence', [
    der('version', [der('integer', [2])]),
    // The leading byte keeps the serial number positive.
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
