// Builds TLSInfo, which Docker clients see as the root of trust of the cluster and of each node.
// Clients compare a node's TLSInfo with the cluster's to find out whether the node has completed a
// CA rotation.

import { encodeBase64 } from '../../core/base/base64.ts'
import { equal } from '../../core/base/equal.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import type { Node } from '../../core/object/node.ts'
import type { TlsInfo } from '../../core/spec/node-json.ts'
import type { View } from '../../core/store/view.ts'
import type { ControlApi } from './backend.ts'

/**
 * Caches the TLSInfo of each cluster key. Building a TLSInfo requires signing a certificate, which
 * would otherwise be repeated for every node in a list.
 */
const tlsOfKeys = new WeakMap<Cluster['key'], TlsInfo>()

/** Returns the cluster's TLSInfo. */
export function clusterTls(backend: Pick<ControlApi, 'trustRoot'>, cluster: Cluster): TlsInfo {
  const known = tlsOfKeys.get(cluster.key)
  if (known !== undefined) return known
  const { certificate, subject, publicKey } = backend.trustRoot(cluster)
  const tls = {
    trustRoot: certificate,
    issuerSubject: encodeBase64(subject),
    issuerPublicKey: encodeBase64(publicKey),
  }
  tlsOfKeys.set(cluster.key, tls)
  return tls
}

/**
 * Returns a node's TLSInfo. If the node still trusts an earlier cluster key, the root certificate
 * in the result is empty. That certificate would have to be signed with the earlier key, which is
 * no longer possible.
 */
export function nodeTls(
  backend: Pick<ControlApi, 'trustRoot' | 'issuerKey'>,
  cluster: Cluster,
  node: Node,
): TlsInfo {
  const current = clusterTls(backend, cluster)
  if (isFollowed(cluster, node) || node.trustedKey === undefined) return current
  const issuerPublicKey = encodeBase64(backend.issuerKey(node.trustedKey))
  return { ...current, trustRoot: '', issuerPublicKey }
}

/**
 * Reports whether any ready node still has a certificate that was signed with an earlier cluster
 * key.
 */
export function isRotating(view: View, cluster: Cluster): boolean {
  const { formerKeys = [] } = cluster
  if (formerKeys.length === 0) return false
  return [...view.all('node')].some(
    (node) => node.status.state === 'ready' && !isFollowed(cluster, node),
  )
}

function isFollowed({ key }: Cluster, { trustedKey }: Node): boolean {
  return trustedKey === undefined || equal(trustedKey, key.publicKey)
}
