// Lets a manager prove its cluster to a node that has missed more key rotations than a handshake can
// carry. The cluster keeps its retired key pairs, and signs the current key directly with the key
// that the node knows. That signature is called a shortcut.
//
// A thief gains nothing from the retired private keys. They are stored with the current key, which
// every node that knows a retired key accepts as well.

import { memoized } from '../../core/base/maps.ts'
import type { Cluster, ClusterKey } from '../../core/object/cluster.ts'
import { type Succession, signSuccession } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import { keyHintOf } from '../../net/secure/handshake.ts'

const byHint = memoized(
  (keys: readonly ClusterKey[]): ReadonlyMap<string, ClusterKey> =>
    new Map(keys.map((key) => [nameOf(key.publicKey), key])),
)

function nameOf(keyOrHint: Uint8Array): string {
  return Buffer.from(keyHintOf(keyOrHint)).toString('hex')
}

function findKey(cluster: Cluster | undefined, keyOrHint: Uint8Array): ClusterKey | undefined {
  const keys = cluster?.retiredKeys
  return keys === undefined ? undefined : byHint(keys).get(nameOf(keyOrHint))
}

/** Reports whether the cluster has used this public key and replaced it in a routine rotation. */
export function isRetiredKey(cluster: Cluster | undefined, key: Uint8Array): boolean {
  const found = findKey(cluster, key)
  return found !== undefined && isEqual(found.publicKey, key)
}

/**
 * Signs the current key with the retired key that the hint names. Returns undefined if there is no
 * such key, or if the usual chain of successions starts early enough.
 */
export function shortcutFrom(
  cluster: Cluster | undefined,
  hint: Uint8Array,
): Succession | undefined {
  const found = findKey(cluster, hint)
  if (cluster === undefined || found === undefined) return undefined
  if (cluster.formerKeys?.some(({ publicKey }) => isEqual(publicKey, found.publicKey)))
    return undefined
  return signSuccession(found.privateKey, cluster.key.publicKey)
}
