// Implements `join --readmit`, which restores trust between a node and its cluster with a join
// token. The node keeps its ID, its key and its containers, and replaces its certificate, the
// cluster key, the epoch and the member table. A former manager becomes a worker.
//
// Nothing changes on this machine until a manager has accepted the request. The request can be
// repeated, so a crash at any point is repaired by running the command again.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { keyInCertificate } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import { parseJoinToken } from '../../net/secure/join-token.ts'
import { type NodeIdentity, saveIdentity } from '../keys/identity.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { type ReadmitRequestMessage, readGrant } from '../manager/join-service.ts'
import { realDisk } from '../storage/disk.ts'
import { beginSettingAside, releaseManagerFiles } from '../storage/manager-files.ts'
import { saveMembers } from '../storage/members.ts'
import {
  askUntilAnswered,
  createJoiningPeers,
  type JoinRequest,
  managersOf,
  withJoinAddresses,
} from './join-cluster.ts'
import type { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'

type ReadmitRequest = Pick<JoinRequest, 'token' | 'remoteAddresses' | 'availability' | 'proxy'>

/** The part of a node's state that a manager replaces when it re-admits the node. */
interface Renewal {
  readonly trust: Required<
    Pick<NodeIdentity, 'clusterKey' | 'successions' | 'certificate' | 'epoch' | 'addressNotes'>
  >
  readonly table: Uint8Array
  readonly warnings: readonly string[]
}

/**
 * Re-admits the node and returns the manager's warnings. `reopen` must close the node, call its
 * argument, and open the node again even if that call fails. Throws the same errors as a join.
 */
export async function readmitNode(
  options: NodeOptions,
  request: ReadmitRequest,
  local: {
    readonly node: Pick<ClusterNode, 'identity' | 'checkNotCopy'>
    readonly reopen: (whileClosed: () => Promise<void>) => Promise<void>
  },
): Promise<readonly string[]> {
  const { node, reopen } = local
  node.checkNotCopy()
  const renewal = await requestRenewal(options, request, node.identity)
  await reopen(() => saveRenewal(options.stateDirectory, node.identity, renewal))
  options.log('info', 'node.readmitted', { node: node.identity.nodeId })
  return renewal.warnings
}

async function requestRenewal(
  options: NodeOptions,
  request: ReadmitRequest,
  { nodeId, clusterId, certificate, successions, address, addressNotes }: NodeIdentity,
): Promise<Renewal> {
  const token = parseJoinToken(request.token)
  const addresses = managersOf(
    { ...defined({ proxy: addressNotes?.proxy }), ...request },
    token.addresses,
  )
  const nodeKeys = await NodeKeys.load({ disk: realDisk, directory: options.stateDirectory })
  const { availability } = request
  const body: ReadmitRequestMessage = {
    nodeId,
    clusterId,
    certificate,
    successions,
    address,
    availability,
  }
  const call = { addresses, keys: nodeKeys.keysFor(certificate), token, kind: 'readmit', body }
  const peers = createJoiningPeers(options)
  try {
    const reply = await askUntilAnswered(peers, call, options.clock)
    const grant = readGrant(reply.value)
    const trust = {
      clusterKey: reply.clusterKey,
      successions: reply.successions,
      certificate: grant.certificate,
      epoch: grant.epoch,
      addressNotes: withJoinAddresses(addressNotes, { request, reply }),
    }
    return { trust, table: grant.table, warnings: grant.warnings }
  } finally {
    await peers.close()
  }
}

async function saveRenewal(
  directory: string,
  { manager, ...identity }: NodeIdentity,
  { trust, table }: Renewal,
): Promise<void> {
  if (!isEqual(keyInCertificate(identity.certificate), keyInCertificate(trust.certificate))) {
    const text = 'this node rotated its key while it was being re-admitted: run the command again'
    throw new CodedError('conflict', text)
  }
  await saveMembers(directory, table)
  // A former manager's log may hold changes that the cluster has lost.
  if (manager !== undefined) await beginSettingAside(realDisk, directory)
  await saveIdentity(directory, { ...identity, ...trust, formerKeys: [] })
  await releaseManagerFiles(realDisk, directory)
}
