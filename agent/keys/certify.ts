// Signs node certificates with the cluster's key.

import type { NodeId } from '../../core/base/id.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { type CertificateRole, encodeCertificate } from '../../net/secure/certificate.ts'

/**
 * Signs a certificate for a node's key. The certificate proves only the node's identity. The node's
 * permissions come from the cluster's signed table of members.
 */
export function certify(
  cluster: Cluster,
  machine: ManagerMachine,
  node: {
    readonly id: NodeId
    readonly role: CertificateRole
    readonly key: Uint8Array
    readonly nowMs: number
    /**
     * Whether the key to certify is the new key of a key rotation. No member table lists that key
     * yet, so the certificate must state that the key is newer than the node's existing keys.
     */
    readonly isNext?: boolean
    /**
     * The log index of a member table that contains the key. That table may be newer than this
     * manager's log.
     */
    readonly tableIndex?: number | undefined
  },
): Uint8Array {
  const { generation = 1, rotation = 0 } = machine.view.get('node', node.id) ?? {}
  const ahead = node.isNext === true ? 1 : 0
  return encodeCertificate(
    {
      clusterId: cluster.id,
      nodeId: node.id,
      role: node.role,
      key: node.key,
      generation: generation + rotation + ahead,
      tableIndex: Math.max(machine.appliedIndex + ahead, node.tableIndex ?? 0),
      epoch: machine.raft.epoch.counter,
      rotation: rotation + ahead,
      issuedAtMs: node.nowMs,
    },
    cluster.key.privateKey,
  )
}
