// A node's certificate is signed by the cluster and proves that a key belongs to the node. With a
// certificate, a peer can accept a node that is not yet in the peer's member table. Only the member
// table shows whether the node has since been removed.
//
//   certificate  [ body, signature, 64 ]    MessagePack
//   body         { version, clusterId, nodeId, role, key, generation, tableIndex, issuedAtMs,
//                  epoch, rotation }
//   signed       "skep certificate\n" + body, with the cluster's Ed25519 key
//
// Certificates do not expire, so a node whose clock is wrong by years can still join. When the
// cluster rotates its key, the old key signs the new one. This signature is called a succession. A
// node that was offline finds the new key by following the chain of successions from the key that
// it knows.

import { concatBytes } from '../../core/base/bytes.ts'
import { CodedError } from '../../core/base/error.ts'
import type { ClusterId, NodeId } from '../../core/base/id.ts'
import { encodeText } from '../../core/base/text.ts'
import { bytes, count, id, oneOf, optional, refine, type Shape, struct } from '../wire/check.ts'
import { decode, encode } from '../wire/codec.ts'
import { keyBytes, sign, signatureBytes, verify } from './crypto.ts'

export type CertificateRole = 'worker' | 'manager'

export interface Certificate {
  readonly clusterId: ClusterId
  readonly nodeId: NodeId
  readonly role: CertificateRole
  /** The node's X25519 public key (32 bytes), which is its static key in every handshake. */
  readonly key: Uint8Array
  /**
   * Increases with each new key of the node. A certificate with a higher generation replaces all of
   * the node's earlier certificates.
   */
  readonly generation: number
  /**
   * The Raft log index at which the certificate was issued. It shows whether a member table is
   * older than the certificate.
   */
  readonly tableIndex: number
  /** The epoch in which the certificate was issued. Older agents do not record it. */
  readonly epoch?: number
  /** The number of key rotations that led to `key`. Older agents do not record it. */
  readonly rotation?: number
  /** Milliseconds since 1970 on the signer's clock. The value is displayed but never compared. */
  readonly issuedAtMs: number
}

/** The size limit of an encoded certificate. */
export const certificateBytesMax = 1024
const limits = { bytesMax: certificateBytesMax, depthMax: 2, itemsMax: 64 }
const purpose = encodeText('skep certificate\n')
const successionPurpose = encodeText('skep cluster key succession\n')
const formatVersion = 1

const bodyBytes = bytes({ max: certificateBytesMax })
const signatureSchema = bytes(signatureBytes)

export const certificateShape: Shape<Certificate> = {
  clusterId: id,
  nodeId: id,
  role: oneOf('worker', 'manager'),
  key: bytes(keyBytes),
  generation: count(),
  tableIndex: count(),
  epoch: optional(count()),
  rotation: optional(count()),
  issuedAtMs: count(),
}

const readBody = refine(
  struct<Certificate & { readonly version: number }>('certificate', {
    version: count(formatVersion, formatVersion),
    ...certificateShape,
  }),
  ({ version: _, ...certificate }): Certificate => certificate,
)

/** Encodes the certificate and signs it with the cluster's private key. */
export function encodeCertificate(certificate: Certificate, clusterKey: Uint8Array): Uint8Array {
  const body = encode({ version: formatVersion, ...certificate })
  return encode([body, sign(clusterKey, concatBytes([purpose, body]))])
}

/**
 * Decodes a certificate that one of the cluster keys has signed. Throws `bad-request` if it is malformed, and
 * `permission-denied` if another cluster has signed it.
 */
export function decodeCertificate(
  bytes: Uint8Array,
  clusterKeys: readonly Uint8Array[],
): Certificate {
  const parts = decode(bytes, limits)
  if (!Array.isArray(parts)) throw new CodedError('bad-request', 'a certificate must be a list')
  const [body, signature] = parts.map((part, index) =>
    (index === 1 ? signatureSchema : bodyBytes)(part, 'part'),
  )
  if (body === undefined || signature === undefined) {
    throw new CodedError('bad-request', 'a certificate must have a body and a signature')
  }
  const message = concatBytes([purpose, body])
  if (!clusterKeys.some((key) => verify(key, { message, signature }))) {
    throw new CodedError('permission-denied', 'the certificate is signed by another cluster')
  }
  return readBody(decode(body, limits))
}

/** Reports whether one of the cluster keys has signed the certificate. */
export function isSignedBy(certificate: Uint8Array, clusterKeys: readonly Uint8Array[]): boolean {
  try {
    decodeCertificate(certificate, clusterKeys)
    return true
  } catch (error) {
    if (error instanceof CodedError) return false
    throw error
  }
}

/** Returns the key in one of this node's own certificates, without verifying the signature. */
export function keyInCertificate(bytes: Uint8Array): Uint8Array {
  return readUnverified(bytes).key
}

/** Decodes a certificate without verifying its signature. Throws `bad-request` if it is malformed. */
export function readUnverified(bytes: Uint8Array): Certificate {
  const parts = decode(bytes, limits)
  const [body] = Array.isArray(parts) ? parts : []
  return readBody(decode(bodyBytes(body, 'body'), limits))
}

/**
 * The record of one rotation of the cluster key. It holds the new key, signed with the previous
 * key.
 */
export interface Succession {
  readonly nextKey: Uint8Array
  /** The previous key's signature of `nextKey`. */
  readonly signature: Uint8Array
}

/** Reads the record of one cluster key rotation. Throws `bad-request` if it is malformed. */
export const readSuccession = struct<Succession>('succession', {
  nextKey: bytes(keyBytes),
  signature: signatureSchema,
})

/** Signs the next cluster key with the current cluster key. */
export function signSuccession(clusterKey: Uint8Array, nextKey: Uint8Array): Succession {
  return { nextKey, signature: sign(clusterKey, concatBytes([successionPurpose, nextKey])) }
}

/**
 * Follows the chain of key rotations (successions) from the known cluster key, and returns the
 * newest key in that chain. Returns the known key if it has not signed a successor. Rotations that
 * happened before the known key are ignored.
 */
export function followSuccessions(known: Uint8Array, chain: readonly Succession[]): Uint8Array {
  let key = known
  for (const { nextKey, signature } of chain) {
    if (verify(key, { message: concatBytes([successionPurpose, nextKey]), signature }))
      key = nextKey
  }
  return key
}
