// Implements the commands for nodes. They apply an administrator's changes and the reports from a
// node's session.

import { parseNodeAddress } from '../base/address.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { detachUntrusted } from '../control/attachments.ts'
import { noteEmptyBox, withRunningFleets } from '../control/fleet/restore.ts'
import { findOutdatedEnv } from '../control/outdated-env.ts'
import { formerNodeOf, rememberRemoved, removedNodesOf } from '../control/replace/former-node.ts'
import { releaseNodeVolumes } from '../control/volume/volumes.ts'
import { asToken, isJoiningWith } from '../object/access/credential.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { trustedNodesOf } from '../object/cluster.ts'
import { nodeDomainOf } from '../object/domains/node-domain.ts'
import {
  type Dropouts,
  dropoutNoteMs,
  evenManagersPrefix,
  hasLeft,
  memberIdOf,
  type Node,
  type NodeDescription,
  nodeName,
  survivorsOf,
  troubleKeyOf,
} from '../object/node.ts'
import { continueAdvice } from '../object/node-replacement.ts'
import { objectLabelWarnings } from '../spec/ignored-labels.ts'
import { validateNode } from '../spec/validate.ts'
import { keepClusterName } from '../store/cluster-name.ts'
import type { Draft } from '../store/draft.ts'
import { epochOf, succeedsKey } from '../store/key-order.ts'
import { agentOf, allManagersSupport, checkLevel, isInUse, levelFault } from '../store/level.ts'
import { countManagers, roleChangeMs, type Voting } from '../store/voters.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'
import { returnUse, takeUse, usableToken } from './join-token.ts'
import { acceptedDescription } from './node-restriction.ts'
import { lostTrustWarnings } from './trusted-nodes.ts'
import { checkVersion } from './version.ts'
import { acceptWindow } from './window.ts'

/** Creates the node object for a pending join. The node becomes ready when its session opens. */
export function joinNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.join' }>,
  voting: Voting = {},
): CommandAnswer {
  const { id, role, keys, availability, address, managerAddress } = command
  if (managerAddress !== undefined && parseNodeAddress(managerAddress) === undefined) {
    const text = `node ${id} (${address}) cannot be reached as a manager at ${managerAddress}: specify HOST:PORT with --advertise-addr`
    throw new CodedError('invalid-argument', text)
  }
  const known = draft.get('node', id)
  // A repeated request has already taken its use, which may have been the last one.
  const { tokenId } = command
  const token =
    tokenId === undefined || isRepeated(draft, known, tokenId)
      ? undefined
      : usableToken(draft, tokenId)
  if (known !== undefined) {
    // The node is repeating its request, possibly after a restart, because the first response was
    // lost.
    if (equal(known.keys.worker, keys.worker) && known.spec.role === role) {
      const place = managerAddress === undefined ? {} : { managerAddress }
      // The machine may have got another token since its first request.
      const isSwitched = token !== undefined && known.description === undefined
      if (isSwitched) returnUse(draft, known)
      const labelled = isSwitched
        ? { spec: { ...known.spec, labels: token.labels }, joinToken: takeUse(draft, token) }
        : {}
      draft.put<Node>({ ...known, keys, ...place, ...labelled })
      return { id, warnings: [] }
    }
    throw new CodedError(
      'already-exists',
      `node ${nodeName(known)} is already a member with a different key`,
    )
  }
  const successor = draft
    .all('node')
    .find(({ replacement }) => replacement?.isFinished && replacement.oldId === id)
  if (successor !== undefined) {
    const text = `node ${id} was replaced by ${nodeName(successor)}, so its data is outdated: run "agent leave --force", remove its volumes, and join as a new node`
    throw new CodedError('failed-precondition', text)
  }
  if (draft.count('node') >= limits.nodesMax) {
    const text = `node ${id} (${address}) cannot join: a cluster has at most ${limits.nodesMax} nodes; remove unused nodes with "agent node rm"`
    throw new CodedError('resource-exhausted', text)
  }
  if (role === 'manager') {
    checkLevel(draft, { name: 'this agent', stateLevel: command.stateLevel })
  }
  draft.put<Node>({
    kind: 'node',
    id,
    spec: { labels: token?.labels ?? {}, role, availability },
    keys,
    generation: 1,
    ...defined({ rotation: command.rotation, joinToken: token && takeUse(draft, token) }),
    ...defined({ trustedNodes: trustedNodesOf(draft.cluster()?.spec) }),
    ...keyEpochOf(draft),
    // A re-admitted box may run a later release than the restored state has (core/control/fleet/restore.ts).
    ...(command.rotation !== undefined && draft.cluster()?.restored && { restoredStacks: [] }),
    status: { state: 'unknown', address },
    ...(keys.manager === undefined || managerAddress === undefined
      ? {}
      : { managerAddress, memberId: id }),
  })
  return { id, warnings: role === 'manager' ? managerWarnings(draft, voting) : [] }
}

function isRepeated(draft: Draft, known: Node | undefined, tokenId: string): boolean {
  const token = asToken(draft.get('credential', tokenId))
  return token !== undefined && token.ended === undefined && isJoiningWith(known, token)
}

/** Updates a node's labels, availability and role. */
export function updateNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.update' }>,
  context: CommandContext,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  checkVersion(node, command.version)
  validateNode(command.spec)
  if (node.replacement?.isFinished === false && command.spec.availability !== 'drain') {
    const { oldId, oldHostname } = node.replacement
    const text = `node ${nodeName(node)} must stay drained until it has the data of ${oldHostname}: ${continueAdvice({ oldId, newId: node.id })}`
    throw new CodedError('failed-precondition', text)
  }
  const isDemoted = node.spec.role === 'manager' && command.spec.role === 'worker'
  if (isDemoted) checkDemotion(draft, node, context)
  const isPromoted = node.spec.role === 'worker' && command.spec.role === 'manager'
  if (isPromoted) checkLevel(draft, agentOf(node))
  if (isPromoted && node.description?.isTunneled) {
    const text = `node ${nodeName(node)} connects through HTTPS, which only workers can do: open the cluster port between it and the managers, and restart its agent`
    throw new CodedError('failed-precondition', text)
  }
  const ofWindow = acceptWindow(draft, command.spec.labels, node)
  const kept = command.spec.availability === 'drain' ? withRunningFleets(node, []) : node
  const put = (): Node => draft.put<Node>({ ...kept, spec: command.spec })
  if (isDemoted || isPromoted) keepClusterName(draft, put)
  else put()
  const ofTrust = lostTrustWarnings(draft, node)
  detachUntrusted(draft)
  const domain = draft.cluster()?.webUi?.domain
  const nodeDomain = nodeDomainOf(draft.cluster()?.spec)
  const outdated = equal(node.spec.labels, command.spec.labels)
    ? []
    : findOutdatedEnv(draft, nodeOf(draft, node.id))
  return {
    id: node.id,
    warnings: [
      ...objectLabelWarnings('node', { name: nodeName(node), labels: command.spec.labels }),
      ...ofWindow,
      ...ofTrust,
      ...outdated.map((each) => `${each.message} ${each.help} ${each.command}`),
      ...(command.spec.role === node.spec.role ? [] : managerWarnings(draft, context)),
      ...(isDemoted && nodeDomain !== undefined
        ? [
            `${nodeName(node)} no longer accepts workers on port 443: make sure that the DNS records of ${nodeDomain} lead only to the other managers`,
          ]
        : []),
      ...(isDemoted && domain !== undefined
        ? [
            `${nodeName(node)} no longer serves the web UI: remove its address from the DNS records of ${domain}`,
          ]
        : []),
    ],
  }
}

/**
 * Replaces a node's keys. The command is idempotent. Throws `conflict` if `from` does not match the
 * node's current keys.
 */
export function rekeyNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.rekey' }>,
): CommandAnswer {
  const { id, from, keys, origin } = command
  const node = nodeOf(draft, id)
  const isManagers = keys.manager !== undefined
  const isDone =
    equal(node.keys.worker, keys.worker) && (!isManagers || equal(node.keys.manager, keys.manager))
  if (isDone) return { id, warnings: [] }
  const isHeld =
    equal(node.keys.worker, from.worker) &&
    (!isManagers || (node.keys.manager !== undefined && equal(node.keys.manager, from.manager)))
  if (!isHeld || (origin !== undefined && !succeedsKey(draft, node, origin))) {
    throw new CodedError(
      'conflict',
      `node ${nodeName(node)} is registered with a different key than the one that it reports`,
    )
  }
  draft.put<Node>({
    ...node,
    keys: { ...node.keys, ...keys },
    rotation: origin?.rotation ?? (node.rotation ?? 0) + 1,
    ...(origin === undefined ? keyEpochOf(draft) : { keyEpoch: origin.epoch }),
  })
  return { id, warnings: [] }
}

/** Marks a key as recorded in the current epoch. The first epoch has no earlier keys to revoke. */
function keyEpochOf(draft: Draft): Pick<Node, 'keyEpoch'> {
  const keyEpoch = epochOf(draft)
  return keyEpoch === 1 ? {} : { keyEpoch }
}

/**
 * Clears a node's manager state after the node has been removed from Raft's membership. The role in
 * the node's spec does not matter.
 */
export function retireManager(
  draft: Draft,
  command: Extract<Command, { type: 'node.retire' }>,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  if (node.memberId === command.memberId) draft.put<Node>(demoted(node))
  return { id: node.id, warnings: [] }
}

/**
 * Returns the node without its manager key and Raft member ID. A later promotion creates new ones.
 * Call this only after Raft has removed the member. Until then, the node must stay connected, so
 * that it can hand over leadership and learn that it may stop.
 */
export function demoted(node: Node): Node {
  const { managerAddress: _address, memberId: _member, ...rest } = node
  return { ...rest, keys: { worker: node.keys.worker }, generation: node.generation + 1 }
}

/**
 * Rejects a demotion that would leave the cluster without a manager or without a quorum. The error
 * messages are the same as Swarm's.
 */
function checkDemotion(draft: Draft, node: Node, context: CommandContext): void {
  if (draft.all('node').filter(({ spec }) => spec.role === 'manager').length === 1) {
    throw new CodedError(
      'failed-precondition',
      'attempting to demote the last manager of the swarm',
    )
  }
  if (!context.hasQuorumWithout(node.id)) {
    throw new CodedError(
      'failed-precondition',
      "can't remove member from the raft: this would result in a loss of quorum",
    )
  }
}

/** Removes a worker that is down, or any worker if `force` is set. Managers cannot be removed. */
export function removeNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.remove' }>,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  if (node.spec.role === 'manager') {
    throw new CodedError(
      'failed-precondition',
      `node ${node.id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal`,
    )
  }
  if (!command.force && (node.status.state === 'ready' || isRestarting(node))) {
    throw new CodedError('failed-precondition', `node ${node.id} is not down and can't be removed`)
  }
  if (!command.force && survivorsOf(node).length > 0) {
    throw new CodedError(
      'failed-precondition',
      `node ${nodeName(node)} still runs tasks, and cannot stop them without its container engine, so their replacements would run beside them; start the engine and drain the node, switch the machine off, or add --force`,
    )
  }
  rememberRemoved(draft, node.id)
  releaseNodeVolumes(draft, node)
  returnUse(draft, node)
  draft.remove('node', node.id)
  for (const { id, nodeId } of draft.all('attachment')) {
    if (nodeId === node.id) draft.remove('attachment', id)
  }
  const hint = `To give the labels and backups of ${nodeName(node)} to a new machine, run "agent node replace ${node.id} NEW".`
  return { id: node.id, warnings: formerNodeOf(draft, node.id) === undefined ? [] : [hint] }
}

/** Removes a node that started to join the cluster but never sent its description. */
export function forgetNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.forget' }>,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  returnUse(draft, node)
  if (node.description === undefined) draft.remove('node', node.id)
  return { id: node.id, warnings: [] }
}

/**
 * Warns if the number of managers is even or greater than 7. An even number adds no fault
 * tolerance, and more than 7 managers slow down every change.
 */
function managerWarnings(draft: Draft, voting: Voting): readonly string[] {
  // One command may promote several nodes, none of which votes yet.
  const isComing = ({ updatedAtMs }: Node): boolean => draft.nowMs - updatedAtMs < roleChangeMs
  const { count, remark } = countManagers(draft, voting, isComing)
  const even =
    count === 2
      ? `${evenManagersPrefix} 2 managers cannot tolerate a manager failure. Add a third manager.`
      : `${evenManagersPrefix} ${count} managers tolerates no more manager failures than a cluster with ${count - 1}. Use an odd number of managers.`
  const many = `The cluster has ${count} managers, and more than 7 slow down every change. Use 3 or 5 managers.`
  return [...(count % 2 === 0 && count > 0 ? [even + remark] : []), ...(count > 7 ? [many] : [])]
}

/**
 * Stores the description that a node sends over its session. The node becomes ready unless it
 * reports a fault.
 */
export function describeNode(
  draft: Draft,
  command: Extract<Command, { type: 'node.describe' }>,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  const { address, fault } = command
  const description = acceptedDescription(draft, command.description)
  const isManager = node.spec.role === 'manager'
  const behind = isManager ? levelFault(draft, agentOf({ id: node.id, description })) : undefined
  const faults = [
    ...(behind === undefined ? [] : [behind]),
    ...(description.deafPorts ?? []).map((port) => port.reason),
  ]
  const message = faults.join('; ')
  if (command.fleets !== undefined) noteEmptyBox(draft, node, command.fleets)
  const { troublesSinceMs: _before, ...rest } = withRunningFleets(node, command.fleets ?? [])
  const described: Node = {
    ...rest,
    description,
    ...troubleTimes(node, description, draft.nowMs),
    ...defined({
      backupName: distinctBackupName(draft, node, description.hostname),
      trustedKey: command.trustedKey,
      dropouts: dropoutsAfter(node, command.dropoutMs, draft.nowMs),
    }),
    status:
      fault === undefined
        ? { state: 'ready', address, ...(message === '' ? {} : { message }) }
        : { state: 'down', address, message: fault },
    ...managerPart(node, behind === undefined ? command.manager : undefined),
  }
  // Write the node only if it has changed. After a leader change, all nodes send their descriptions
  // again, and most descriptions are unchanged.
  if (!equal(described, node)) draft.put<Node>(described)
  return { id: node.id, warnings: [] }
}

/**
 * Returns a name for the repositories of a node whose new host name is taken. Nodes that share a
 * repository wait for each other's locks, and download each other's metadata.
 */
function distinctBackupName(draft: Draft, node: Node, hostname: string): string | undefined {
  if (node.backupName !== undefined || node.description?.hostname === hostname) return undefined
  const isFleet = isInUse(draft, 'node-replacement')
  // A box can neither hide its backups nor reach those of another box by changing its name.
  if (isFleet && node.description !== undefined && draft.tasksOfNode(node.id).length > 0)
    return node.description.hostname
  // Outside a fleet, a machine may reuse the name of a lost node in order to find that node's backups.
  // A restored cluster does not know yet which nodes are lost.
  const isAlive = (each: Node): boolean =>
    !hasLeft(each) && each.status.state === 'ready' && draft.cluster()?.epoch === undefined
  const isTaken = isFleet
    ? draft.nodesNamed(hostname).length > 0 ||
      removedNodesOf(draft).some(({ backupName }) => backupName === hostname)
    : draft.nodesNamed(hostname).some(isAlive)
  const isDistinct = isTaken && allManagersSupport(draft, 'node-replacement')
  return isDistinct ? `${hostname}-${node.id.slice(0, 6)}` : undefined
}

function dropoutsAfter(
  { dropouts }: Node,
  dropoutMs: number | undefined,
  nowMs: number,
): Dropouts | undefined {
  if (dropoutMs === undefined) return dropouts
  const series = dropouts && nowMs - dropouts.endedAtMs < dropoutNoteMs ? dropouts : undefined
  const longestMs = Math.max(dropoutMs, series?.longestMs ?? 0)
  return { count: (series?.count ?? 0) + 1, longestMs, endedAtMs: nowMs }
}

/**
 * Records when each of the node's problems began. The leader tracks these times because the node's
 * clock may be wrong, and because the node's agent forgets the times when it restarts.
 */
function troubleTimes(
  { troublesSinceMs: known }: Node,
  {
    fullDisk,
    unreachableNodes,
    deafPorts = [],
    findings = [],
    secondWriters = [],
  }: NodeDescription,
  nowMs: number,
): Pick<Node, 'troublesSinceMs'> {
  const keys = [
    ...(fullDisk === undefined ? [] : [troubleKeyOf.disk()]),
    ...(unreachableNodes === undefined ? [] : [troubleKeyOf.overlay()]),
    ...deafPorts.map(troubleKeyOf.port),
    ...secondWriters.map(troubleKeyOf.writer),
    ...findings.filter(({ level }) => level === 'fault').map(troubleKeyOf.finding),
  ]
  if (keys.length === 0) return {}
  return { troublesSinceMs: Object.fromEntries(keys.map((key) => [key, known?.[key] ?? nowMs])) }
}

/**
 * Returns the manager fields for a node that is becoming a manager and has reported its key and
 * address.
 */
function managerPart(
  node: Node,
  manager: { readonly key: Uint8Array; readonly address: string } | undefined,
): Pick<Node, 'keys' | 'managerAddress' | 'memberId'> | undefined {
  if (manager === undefined || node.spec.role !== 'manager') return undefined
  if (parseNodeAddress(manager.address) === undefined) return undefined
  return {
    // Keep an existing manager key. Only the holder of that key may replace it (node.rekey). An
    // attacker who has the disk of an autolocked manager can read the worker key, and must not be
    // able to use the worker key to become the manager.
    keys: { ...node.keys, manager: node.keys.manager ?? manager.key },
    managerAddress: manager.address,
    memberId: node.memberId ?? memberIdOf(node),
  }
}

/** Sets the state of a node whose session has closed or whose heartbeat is late. */
export function setNodeState(
  draft: Draft,
  command: Extract<Command, { type: 'node.state' }>,
): CommandAnswer {
  const node = nodeOf(draft, command.id)
  const { downAtMs: _before, ...status } = node.status
  const { state, message } = command
  const since = state === 'down' ? { downAtMs: draft.nowMs } : {}
  draft.put<Node>({ ...node, status: { ...status, state, message, ...since } })
  return { id: node.id, warnings: [] }
}

function nodeOf(draft: Draft, id: NodeId): Node {
  const node = draft.get('node', id)
  if (node === undefined) throw new CodedError('not-found', `node ${id} not found`)
  return node
}
