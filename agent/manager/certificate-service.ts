// Handles key rotation for nodes. A node first gets certificates for its new keys, and then asks
// for the keys to be recorded in the Raft log. It sends both requests to a manager. The connection
// is authenticated with the node's current key, which proves the node's identity.
//
//   node                                manager
//     | -- node.certify: new keys ----> |   issues certificates; records nothing
//     |   saves keys and certificates   |
//     | -- node.rekey: new keys ------> |   records the new keys in the log
//     | <- updated member table ------- |   sent through the log or the session

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { NodePublicKeys } from '../../core/object/node.ts'
import type { MemberPeer, PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { certificateBytesMax } from '../../net/secure/certificate.ts'
import { isEqual, keyBytes } from '../../net/secure/crypto.ts'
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
/**
 * Key changes are rate-limited because each one changes the member table, which is sent to all
 * nodes.
 */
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

/**
 * Creates the client side of key rotation. A manager handles its own requests. A worker sends its
 * requests to the manager with which it has a session.
 */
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
    throw new CodedError('unavailable', 'this node has no session with a manager')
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

/** Returns the handlers for the key rotation requests that members send to a manager. */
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
          checkMayChangeManagerKey(peer, keys)
          checkKeyIsRecorded(manager(), peer)
          return certifyNext(manager(), { id: peer.nodeId, keys, nowMs: clock.nowMs() })
        },
      },
      'node.rekey': {
        from: ['manager', 'worker'],
        handle: async (peer, body) => {
          checkChanges(peer.nodeId)
          const { keys, from: claimed } = readRekey(body)
          checkMayChangeManagerKey(peer, keys)
          const { key } = peer.certificate
          // Use the key that authenticated this connection, regardless of which key the request
          // names.
          const from =
            peer.role === 'manager' ? { ...readKeys(claimed), manager: key } : { worker: key }
          await manager().leaderClient.submit({ type: 'node.rekey', id: peer.nodeId, from, keys })
          return {}
        },
      },
    },
  }
}

/**
 * Rejects a request to change the manager key if the node authenticated with its worker key. Even
 * with autolock, the worker key is stored unencrypted, so anyone with access to the disk can read
 * it. The worker key must therefore not grant manager access.
 */
function checkMayChangeManagerKey({ role, nodeId }: MemberPeer, { manager }: NodePublicKeys): void {
  if (manager === undefined || role === 'manager') return
  const text = `node ${nodeId} authenticated with its worker key, which cannot be used to change a manager key`
  throw new CodedError('permission-denied', text)
}

/**
 * Rejects a connection whose key has been replaced. Such a connection stays open for a moment. A
 * certificate for the next key would let the holder of the old key return after a restore.
 */
function checkKeyIsRecorded(
  { machine }: CertificateServiceParts,
  { nodeId, certificate }: MemberPeer,
): void {
  const recorded = machine.view.get('node', nodeId)?.keys[certificate.role]
  if (recorded !== undefined && isEqual(recorded, certificate.key)) return
  throw new CodedError('conflict', `node ${nodeId} is connected with a key that it has replaced`)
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
