// Creates a cluster key and node identities for tests that use the encrypted channel between nodes.

import type { ClusterId, NodeId } from '../../core/base/id.ts'
import { type CertificateRole, encodeCertificate } from '../../net/secure/certificate.ts'
import { type KeyPair, makeExchangeKeys, makeSigningKeys } from '../../net/secure/crypto.ts'
import type { Identity, TrustPolicy } from '../../net/secure/handshake.ts'

/** Returns a 25-character node ID that ends in the number. */
export function nodeIdOf(number: number): NodeId {
  return String(number).padStart(25, '0') as NodeId
}

export interface ClusterKeys {
  readonly key: KeyPair
  readonly clusterId: ClusterId
  /**
   * Returns the identity of a node in this cluster. The node's ID and incarnation are derived from
   * the number.
   */
  readonly identity: (
    number: number,
    options?: { readonly role?: CertificateRole; readonly keys?: KeyPair; readonly start?: number },
  ) => Identity
  /** Trusts every certificate of the cluster, except the certificates of removed nodes. */
  readonly trust: TrustPolicy
  readonly removed: Set<NodeId>
}

/**
 * Returns the keys of a cluster without starting any node. Pass `key` to share a cluster with
 * another process.
 */
export function makeClusterKeys(name = 'c', key: KeyPair = makeSigningKeys()): ClusterKeys {
  const clusterId = name.padStart(25, '0') as ClusterId
  const removed = new Set<NodeId>()
  return {
    key,
    clusterId,
    removed,
    identity: (number, { role = 'manager', keys = makeExchangeKeys(), start = 1 } = {}) => {
      const nodeId = nodeIdOf(number)
      const body = { clusterId, nodeId, role, key: keys.publicKey }
      const certificate = encodeCertificate(
        { ...body, generation: 1, tableIndex: 7, issuedAtMs: 1_700_000_000_000 },
        key.privateKey,
      )
      const incarnation = `${number}.${start}`
      return {
        clusterId,
        nodeId,
        keys,
        certificate,
        incarnation,
        clusterKey: key.publicKey,
        successions: [],
      }
    },
    trust: {
      roleOf: ({ nodeId, role }) => (removed.has(nodeId) ? undefined : role),
      clusterKeys: () => [key.publicKey],
    },
  }
}
