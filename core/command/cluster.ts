// Implements the commands that create the cluster and change its settings and join tokens.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import { trackVolumes } from '../control/volume/volumes.ts'
import { agentCapabilities } from '../object/agent-capability.ts'
import { type Cluster, nameLabel, trustedNodesLabel, trustedNodesOf } from '../object/cluster.ts'
import { nodeDomainLabel } from '../object/domains/node-domain.ts'
import type { Node } from '../object/node.ts'
import { labelWarnings } from '../spec/ignored-labels.ts'
import { validateCluster } from '../spec/validate.ts'
import { keepClusterName } from '../store/cluster-name.ts'
import type { Draft } from '../store/draft.ts'
import { allManagersSupport, requireCapability } from '../store/level.ts'
import { settingsVersionOf } from './alerts.ts'
import type { Command, CommandAnswer } from './command.ts'
import { revokeTokens } from './join-token.ts'
import { demoted } from './node.ts'
import { followTrustedNodes } from './trusted-nodes.ts'
import { checkVersion } from './version.ts'

/**
 * Creates the cluster object and its first manager node. Only the agent that creates the cluster
 * submits this command.
 */
export function initCluster(
  draft: Draft,
  command: Extract<Command, { type: 'cluster.init' }>,
): CommandAnswer {
  if (draft.cluster() !== undefined) {
    throw new CodedError('conflict', 'the cluster has been initialized already')
  }
  validateCluster(command.spec)
  draft.put<Cluster>({
    kind: 'cluster',
    id: command.clusterId,
    spec: command.spec,
    key: command.key,
    joinSecrets: command.joinSecrets,
    ...defined({ unlockKey: command.unlockKey, firstAgentLevel: command.firstAgentLevel }),
    ...(trustedNodesLabel in command.spec.labels && {
      stateLevel: agentCapabilities['trusted-nodes'].level,
    }),
    ...(nodeDomainLabel in command.spec.labels && {
      stateLevel: agentCapabilities['node-domain'].level,
    }),
    defaultAddressPool: command.defaultAddressPool,
    subnetSize: command.subnetSize,
    dataPathPort: command.dataPathPort,
  })
  draft.put<Node>({
    kind: 'node',
    id: command.node.id,
    spec: { labels: {}, role: 'manager', availability: command.node.availability },
    keys: command.node.keys,
    ...defined({ trustedNodes: trustedNodesOf(command.spec) }),
    generation: 1,
    status: { state: 'unknown', address: command.node.address },
    managerAddress: command.node.managerAddress,
    memberId: command.node.id,
  })
  return { id: command.node.id, warnings: [] }
}

/** Updates the cluster's settings, rotates its join tokens or keys, or both. */
export function updateCluster(
  draft: Draft,
  command: Extract<Command, { type: 'cluster.update' }>,
): CommandAnswer {
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  checkVersion({ ...cluster, specVersion: settingsVersionOf(cluster) }, command.version)
  validateCluster(command.spec)
  checkNameIsKnown(draft, command.spec.labels[nameLabel])
  const { unlockKey: _before, ...rest } = cluster
  const unlockKey = unlockKeyOf(cluster, command)
  draft.put<Cluster>({
    ...rest,
    ...rotatedKey(cluster, command.nextKey),
    ...defined({ unlockKey }),
    spec: command.spec,
    joinSecrets: { ...cluster.joinSecrets, ...command.rotate },
  })
  if (command.nextKey !== undefined) revokeTokens(draft)
  followTrustedNodes(draft, cluster.spec)
  const { labels } = command.spec
  if (labels[nodeDomainLabel] !== cluster.spec.labels[nodeDomainLabel]) {
    // Existing volumes are adopted only while the state level is low.
    trackVolumes(draft)
    requireCapability(draft, 'node-domain')
  }
  const warnings = labelWarnings({ place: 'cluster', owner: 'the cluster', labels })
  return { id: cluster.id, warnings }
}

/**
 * Rejects a new cluster name while any manager runs a version that is too old. The name is stored
 * in a label that such a manager does not know. If that manager became the leader, it would reject
 * every later settings change, including token rotation.
 */
function checkNameIsKnown(draft: Draft, name: string | undefined): void {
  if (name === undefined || name === draft.cluster()?.spec.labels[nameLabel]) return
  if (allManagersSupport(draft, 'cluster-name')) return
  const text = `not all managers support ${agentCapabilities['cluster-name'].subject}: upgrade their agents ("agent node ls" shows the versions), then try again`
  throw new CodedError('failed-precondition', text)
}

/**
 * Returns the cluster's key fields after a key rotation, with the current key added to the former
 * keys. The caller must check the version of the cluster object. That check ensures that no other
 * rotation has happened since the new key was signed.
 */
function rotatedKey(
  { key, formerKeys = [], retiredKeys = [] }: Cluster,
  next: Extract<Command, { type: 'cluster.update' }>['nextKey'],
): Pick<Cluster, 'key' | 'formerKeys' | 'retiredKeys'> | undefined {
  if (next === undefined) return undefined
  if (next.signature === undefined) return { key: next.key, formerKeys: [], retiredKeys: [] }
  const present = { publicKey: key.publicKey, signature: next.signature }
  return {
    key: next.key,
    formerKeys: [...formerKeys, present].slice(-limits.formerKeysMax),
    retiredKeys: [...retiredKeys, key].slice(-limits.retiredKeysMax),
  }
}

/** Records the time of a backup, so that the cluster can warn when the last backup is old. */
export function noteBackup(draft: Draft): CommandAnswer {
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  draft.put<Cluster>({ ...cluster, lastBackupMs: draft.nowMs })
  return { id: cluster.id, warnings: [] }
}

/**
 * Makes one manager the only manager after quorum was lost. All other managers become workers until
 * they rejoin.
 */
export function recoverCluster(
  draft: Draft,
  command: Extract<Command, { type: 'cluster.recover' }>,
): CommandAnswer {
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  draft.put<Cluster>({ ...cluster, epoch: command.epoch })
  for (const node of draft.all('node')) {
    if (node.spec.role !== 'manager' || node.memberId === command.memberId) continue
    keepClusterName(draft, () =>
      draft.put<Node>({ ...demoted(node), spec: { ...node.spec, role: 'worker' } }),
    )
  }
  return { id: cluster.id, warnings: [] }
}

/**
 * Returns the unlock key to use from now on, or undefined if autolock is off. The existing key is
 * kept unless it is being rotated.
 */
function unlockKeyOf(
  cluster: Cluster,
  command: Extract<Command, { type: 'cluster.update' }>,
): Uint8Array | undefined {
  if (!command.spec.encryption.autoLockManagers) return undefined
  const isKept = cluster.unlockKey !== undefined && !command.isUnlockKeyRotated
  return isKept ? cluster.unlockKey : command.freshUnlockKey
}
