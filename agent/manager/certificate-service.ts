// Certificate service: a node that changes its keys gets certificates for the next ones, and has them
// recorded. It asks a manager over a connection that its present key has opened; that key is what
// says that the node is the node.
//
//   node                                manager
//     | -- node.certify: next keys ---> |   certificates for them; nothing is recorded
//     |   writes all of it down         |
//     | -- node.rekey: next keys -----> |   the log: the node goes by the next keys
//     | <- the table with them -------- |   through log or session, as any table

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { NodePublicKeys } from '../../core/object/node.ts'
import type { MemberPeer, PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { certificateBytesMax } from '../../net/secure/certificate.ts'
import { keyBytes } from '../../net/secure/crypto.ts'
import { anything, bytes, field, optional, struct } from '../../net/wire/check.ts'
import { createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from '../keys/certify.ts'
import type { CertificateService, KeyCertificates } from '../keys/key-rotation.ts'
import type { Manager } from './manager.ts'
import { clusterOf } from './session-welcome.ts'

type CertificateServiceParts = Pick<Manager, 'machine' | 'leaderClient'>

const certifyMsMax = 5_000
const recordMsMax = 15_000
/** Each goes to all nodes: it changes the member table. */
const changesOfNode = { what: 'changes its keys', most: 20, perMinute: 2 }

const readKeys = struct<NodePublicKeys>('keys', {
  worker: bytes(keyBytes),
  manager: optional(bytes(keyBytes)),
})
const readCertify = field('node.certify', 'keys', readKeys)
const readRekey = struct('node.rekey', { from: anything, keys: readKeys })
const readCertificates = struct<KeyCertificates>('certificates', {
  worker: bytes({ max: certificateBytesMax }),
  manager: optional(bytes({ max: certificateBytesMax })),
})

/** A manager turns to itself, any other node to the manager that holds its session. */
export function createCertificateService(options: {
  readonly ownId: NodeId
  readonly manager: () => CertificateServiceParts | undefined
  readonly gateway: () => NodeId | undefined
  readonly peers: Pick<Peers, 'request'>
  readonly clock: Clock
}): CertificateService {
  const { ownId, peers, clock } = options
  const gateway = (): NodeId => {
    const id = options.gateway()
    if (id !== undefined && id !== ownId) return id
    throw new CodedError('unavailable', 'no manager holds the session of this node')
  }
  return {
    certify: async (keys) => {
      const manager = options.manager()
      if (manager !== undefined) {
        return certifyNext(manager, { id: ownId, keys, nowMs: clock.nowMs() })
      }
      const timeout = { timeoutMs: certifyMsMax }
      return readCertificates(await peers.request(gateway(), 'node.certify', { keys }, timeout))
    },
    record: async ({ from, keys }) => {
      const manager = options.manager()
      if (manager === undefined) {
        await peers.request(gateway(), 'node.rekey', { from, keys }, { timeoutMs: recordMsMax })
      } else await manager.leaderClient.submit({ type: 'node.rekey', id: ownId, from, keys })
    },
  }
}

/** What members may ask of a manager. */
export function certificateHandlers(
  manager: () => CertificateServiceParts,
  { clock }: { readonly clock: Clock },
): Pick<PeerHandlers, 'requests'> {
  const checkChanges = createLimit(clock, changesOfNode)
  return {
    requests: {
      'node.certify': {
        from: ['manager', 'worker'],
        handle: async (peer, body) => {
          const keys = readCertify(body)
          checkReach(peer, keys)
          return certifyNext(manager(), { id: peer.nodeId, keys, nowMs: clock.nowMs() })
        },
      },
      'node.rekey': {
        from: ['manager', 'worker'],
        handle: async (peer, body) => {
          checkChanges(peer.nodeId)
          const { keys, from: claimed } = readRekey(body)
          checkReach(peer, keys)
          const { key } = peer.certificate
          // The key that has opened this connection, whatever is said of it.
          const from =
            peer.role === 'manager' ? { ...readKeys(claimed), manager: key } : { worker: key }
          await manager().leaderClient.submit({ type: 'node.rekey', id: peer.nodeId, from, keys })
          return {}
        },
      },
    },
  }
}

/** The worker's key of a locked manager is on its disk: it must not lead to a manager's. */
function checkReach({ role, nodeId }: MemberPeer, { manager }: NodePublicKeys): void {
  if (manager === undefined || role === 'manager') return
  const text = `node ${nodeId} comes with its key as a worker, which cannot change that of a manager`
  throw new CodedError('permission-denied', text)
}

function certifyNext(
  { machine }: CertificateServiceParts,
  node: { readonly id: NodeId; readonly keys: NodePublicKeys; readonly nowMs: number },
): KeyCertificates {
  const cluster = clusterOf(machine)
  const { id, keys, nowMs } = node
  const sign = (role: 'worker' | 'manager', key: Uint8Array): Uint8Array =>
    certify(cluster, machine, { id, role, key, nowMs, isNext: true })
  const worker = sign('worker', keys.worker)
  return keys.manager === undefined
    ? { worker }
    : { worker, manager: sign('manager', keys.manager) }
}
