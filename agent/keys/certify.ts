// Certificates of this cluster's nodes, signed by its key.

import type { NodeId } from '../../core/base/id.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { type CertificateRole, encodeCertificate } from '../../net/secure/certificate.ts'

/** A certificate for a node's key. It only introduces; the log says what it may. */
export function certify(
  cluster: Cluster,
  machine: ManagerMachine,
  node: {
    readonly id: NodeId
    readonly role: CertificateRole
    readonly key: Uint8Array
    readonly nowMs: number
    /** A key to come: it is in no table yet, and counts as newer than those that there are. */
    readonly isNext?: boolean
    /** Of a table that has the key, which may be ahead of this manager's log. */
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
      issuedAtMs: node.nowMs,
    },
    cluster.key.privateKey,
  )
}
