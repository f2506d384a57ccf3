// Implements init, which makes this machine the first manager of a new cluster.

import { defined } from '../../core/base/defined.ts'
import { hasCode } from '../../core/base/error.ts'
import { type ClusterId, makeId, type NodeId } from '../../core/base/id.ts'
import { seededRandom } from '../../core/base/random.ts'
import { bootstrapState } from '../../core/raft/bootstrap.ts'
import { encodeCertificate } from '../../net/secure/certificate.ts'
import { makeSigningKeys } from '../../net/secure/crypto.ts'
import { makeJoinSecret } from '../../net/secure/join-token.ts'
import { parseHostPort } from '../base/addresses.ts'
import { stateLevel } from '../base/version.ts'
import type { AddressNotes } from '../keys/address-notes.ts'
import {
  eraseState,
  markFinished,
  markUnfinished,
  type NodeIdentity,
  saveIdentity,
} from '../keys/identity.ts'
import { ManagerKeys } from '../keys/manager-keys.ts'
import { NodeKeys } from '../keys/node-keys.ts'
import { realDisk } from '../storage/disk.ts'
import { makeUnlockKey } from '../storage/keystore.ts'
import { ClusterNode } from './node.ts'
import type { NodeOptions } from './node-options.ts'
import type { InitRequest } from './requests.ts'

const leaderMsMax = 120_000
const lookMs = 50

export interface CreateClusterRequest extends InitRequest {
  readonly listenOn: string
  readonly managerAddress: string
  /** The daemon's own addresses, read before the others. */
  readonly configured: NonNullable<NodeIdentity['configured']>
  readonly addressNotes?: AddressNotes
  readonly address: string
}

/**
 * Creates a cluster with this node as its first manager. If this function throws, it leaves no
 * files behind. If the process is killed, the next agent erases the partial state.
 */
export async function createCluster(
  options: NodeOptions,
  request: CreateClusterRequest,
): Promise<ClusterNode> {
  const { clock, stateDirectory } = options
  const random = seededRandom(clock.randomBytes(16))
  const clusterKey = makeSigningKeys()
  const unlockKey = request.autoLockManagers ? makeUnlockKey() : undefined
  const [nodeId, clusterId] = [makeId<NodeId>(random), makeId<ClusterId>(random)]
  const { managerAddress, address, listenOn: listenAddress, availability } = request
  const { dataPathAddress, addressNotes } = request
  let node: ClusterNode | undefined
  try {
    const place = { disk: realDisk, directory: stateDirectory }
    await markUnfinished(stateDirectory)
    const managerKeys = await ManagerKeys.createFirst(place, clusterKey, unlockKey)
    const nodeKeys = await NodeKeys.make(place, { nowMs: clock.nowMs() })
    const nodeKey = nodeKeys.inUse
    const certify = (role: 'worker' | 'manager', key: Uint8Array): Uint8Array =>
      encodeCertificate(
        {
          clusterId,
          nodeId,
          role,
          key,
          generation: 1,
          tableIndex: 0,
          issuedAtMs: clock.nowMs(),
        },
        clusterKey.privateKey,
      )
    const epoch = { counter: 1, id: makeId(random), parent: undefined }
    const identity: NodeIdentity = {
      nodeId,
      clusterId,
      address,
      listenAddress,
      managerAddress,
      epoch,
      ...defined({ dataPathAddress, addressNotes }),
      configured: request.configured,
      clusterKey: clusterKey.publicKey,
      formerKeys: [],
      successions: [],
      certificate: certify('worker', nodeKey.publicKey),
      manager: {
        certificate: certify('manager', managerKeys.managerKey.publicKey),
        memberId: nodeId,
      },
    }
    await saveIdentity(stateDirectory, identity)
    node = new ClusterNode(options, { identity, managerKeys, nodeKeys })
    const member = { id: nodeId, address: managerAddress, isVoter: true }
    await node.open(bootstrapState({ membership: { members: [member], removed: [] }, epoch }))
    const keys = { worker: nodeKey.publicKey, manager: managerKeys.managerKey.publicKey }
    await awaitLeader(node, clock)
    await node.submit({
      type: 'cluster.init',
      firstAgentLevel: stateLevel,
      clusterId,
      spec: request.spec,
      key: clusterKey,
      joinSecrets: { worker: makeJoinSecret(), manager: makeJoinSecret() },
      ...defined({ unlockKey }),
      node: { id: nodeId, keys, managerAddress, address, availability },
      defaultAddressPool: request.defaultAddressPool,
      subnetSize: request.subnetSize ?? 24,
      dataPathPort: request.dataPathPort ?? parseHostPort(request.listenOn).port,
    })
    await markFinished(stateDirectory)
    return node
  } catch (error) {
    await node?.close()
    await eraseState(stateDirectory)
    throw error
  }
}

/**
 * Waits for the first election, which on a slow machine can take longer than a request's timeout.
 */
async function awaitLeader(node: ClusterNode, clock: NodeOptions['clock']): Promise<void> {
  const deadlineMs = clock.steadyMs() + leaderMsMax
  for (;;) {
    try {
      await node.read()
      return
    } catch (error) {
      if (!hasCode(error, 'no-leader', 'timeout') || clock.steadyMs() > deadlineMs) throw error
    }
    // A failed read can return immediately. Sleep before retrying, so that the election has time to
    // run.
    await clock.sleep(lookMs)
  }
}
