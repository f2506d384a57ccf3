// Turns a request about a volume's backups into the request for a node: it looks up the volume's node,
// service and target, and those of the volume from which a restore takes its files.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, isId, type NodeId } from '../../../core/base/id.ts'
import { formerNodeOf, removedNodesOf } from '../../../core/control/replace/former-node.ts'
import { pauseOf } from '../../../core/control/volume/group-policy.ts'
import { type VolumeUse, volumeUses } from '../../../core/control/volume/volume-uses.ts'
import { backupOrderOf } from '../../../core/machine/volume/order-feed.ts'
import { supports } from '../../../core/object/agent-capability.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { Task } from '../../../core/object/task.ts'
import { selectPaths } from '../../../core/object/volume/selected-paths.ts'
import {
  backupKeepLabel,
  backupPolicyOf,
  backupTargetLabel,
} from '../../../core/object/volume/storage-labels.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import { describeVolume, isDirectoryName } from '../../../core/object/volume/volume.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'
import { formatNames } from '../../../core/status/wording.ts'
import { directoryNodeOf, targetOf } from '../../../core/store/backup-targets.ts'
import {
  findSetAside,
  formerTargetOf,
  lastRestoreOf,
  otherTargetsHint,
  requireOnNode,
} from '../../../core/store/restore-sources.ts'
import type { View } from '../../../core/store/view.ts'
import { isNodeLost, nameOfNode } from '../../../core/store/volume-groups.ts'
import {
  type Acceptance,
  type BackupRequest,
  type RestoreSource,
  repositoryOrders,
  selectiveTypes,
} from '../../volume/backups/messages.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readFlag } from '../http/request-context.ts'

type JobType = BackupRequest['type']

export interface BackupPlan {
  readonly name: string
  readonly nodeId: NodeId
  readonly request: BackupRequest
  /** True if a restore replaces only single paths. */
  readonly isPartial: boolean
}

interface Query {
  readonly name: string
  readonly askedId: NodeId | undefined
  readonly target: string | undefined
  readonly backupId: string | undefined
  readonly from: string | undefined
  readonly paths: readonly string[] | undefined
}

/** The manager runs these jobs itself if the volume's node cannot. */
const readingTypes: readonly JobType[] = ['list', 'files', 'download', 'download-selection']

/** Chooses the node that does the work, and builds its request. */
export function planJob(call: ClusterRequestContext, view: View, type: JobType): BackupPlan {
  const query = readQuery(call, view, type)
  const { name, target, backupId, paths } = query
  const ownId = asId<NodeId>(call.api.backend.state().nodeId ?? '')
  const nodeId = chooseNode(view, query, type) ?? ownId
  const { uses, user, task } = findUser(view, { name, nodeId, target })
  const labels = task.serviceLabels
  // The volumes of one task are read in the same pause, so they are backed up and tested together.
  const together = uses.find((use) => use.task === user)?.names ?? []
  const names = new Set([name, ...(type === 'backup' || type === 'verify' ? together : [])])
  const source = findSource(view, query, { nodeId, fallback: labels[backupTargetLabel] })
  const owners = task.slot === 0 ? [nodeId] : holdersOf(view, name)
  const isLost = owners.length > 0 && owners.every((id) => isNodeLost(view, id))
  const request: BackupRequest = {
    type,
    backups: [...names].map((each) => backupOrderOf(view, { name: each, task })),
    pause: pauseOf(uses),
    // A manual backup must not displace today's scheduled one, which the user may want to restore.
    isPruning:
      backupPolicyOf(labels).schedule === undefined && (labels[backupKeepLabel] ?? '') !== '',
    tasks: user === undefined ? [] : [user],
    ...defined({ backupId, paths, source }),
    ...readAcceptance(call),
    ...(isLost && { isOfLostNode: true }),
  }
  for (const { policy } of repositoryOrders(request).slice(0, 1))
    requireTarget(view, policy.targetName)
  const refusal = refusalOf(view, { name, nodeId }, type)
  if (refusal !== undefined && !readingTypes.includes(type)) throw refusal
  const kept =
    type === 'undo' ? lastRestoreOf(view, name, nodeId) : findSetAside(view, query.from, nodeId)
  if (kept !== undefined) requireOnNode(view, kept, { name, nodeId })
  const isPartial = paths !== undefined || kept?.isPartial === true
  return { name, nodeId: refusal === undefined ? nodeId : ownId, request, isPartial }
}

export function readAcceptance(call: ClusterRequestContext): Acceptance {
  return {
    isShrinkAccepted: readFlag(call, 'accept-shrink'),
    isRepositoryNew: readFlag(call, 'new-repository'),
  }
}

function readQuery(call: ClusterRequestContext, view: View, type: JobType): Query {
  const { query } = call
  const name = readName(param(call))
  const [node, target, backupId, from] = ['node', 'target', 'backup', 'from'].map(
    (key) => query.get(key) ?? undefined,
  )
  if (target === '') throw new CodedError('invalid-argument', 'the name of the target is empty')
  const form = type === 'forget' ? /^[\w-]{4,64}$/ : /^([0-9a-f]{4,64}|latest)$/
  if (backupId !== undefined && !form.test(backupId)) {
    const text = `"${backupId}" is not the ID of a backup; see "agent volume backups ${from ?? name}"`
    throw new CodedError('invalid-argument', text)
  }
  const isTaken = {
    backup: type !== 'undo',
    from: type === 'restore-selection',
    path: type !== 'undo' && selectiveTypes.some((each) => each === type),
  }
  for (const [key, isAllowed] of Object.entries(isTaken)) {
    if (isAllowed || !query.has(key)) continue
    const text = `the job "${type}" does not take the parameter "${key}"; omit it, or use the job "restore-selection"`
    throw new CodedError('invalid-argument', text)
  }
  const source = from === undefined ? name : readName(from)
  return {
    name,
    askedId: node === undefined ? undefined : readNode(view, node),
    target,
    backupId,
    from: source === name ? undefined : source,
    paths: selectPaths(query.getAll('path')),
  }
}

/** Clients resolve the names of members. The name of a removed node means the latest node that had it. */
function readNode(view: View, word: string): NodeId {
  const id =
    isId(word) || formerNodeOf(view, asId<NodeId>(word))
      ? word
      : removedNodesOf(view).find(({ hostname }) => hostname === word)?.id
  if (id !== undefined) return asId<NodeId>(id)
  throw new CodedError('not-found', `node ${word} not found`)
}

function chooseNode(view: View, { name, askedId, from }: Query, type: JobType): NodeId | undefined {
  const nodeId = askedId ?? soleHolderOf(view, name)
  if (type === 'backup' && !holdersOf(view, name).some((id) => id === nodeId)) {
    const where = askedId === undefined ? 'in the cluster' : `on ${nameOfNode(view, askedId)}`
    const text = `${describeVolume(name)} is not in use ${where}; see "agent volume ls"`
    throw new CodedError('not-found', text)
  }
  if (nodeId !== undefined || from === undefined) return nodeId
  // A new volume is created beside its source, because a target may be a directory of that node.
  const kept = findSetAside(view, from, undefined)
  if (kept !== undefined) return kept.nodeId
  const node = view.get('node', soleHolderOf(view, from) ?? '')
  return node?.status.state === 'ready' ? node.id : undefined
}

function soleHolderOf(view: View, name: string): NodeId | undefined {
  const holders = holdersOf(view, name)
  if (holders.length <= 1) return holders[0]
  const names = holders.map((id) => nameOfNode(view, id)).sort()
  const absentCount = holders.filter((id) => isNodeLost(view, id)).length
  const absent = absentCount === 0 ? '' : `; ${absentCount} absent`
  const text = `${describeVolume(name)} exists on several nodes (${formatNames(names)}${absent}); select one with --node`
  throw new CodedError('invalid-argument', text)
}

interface Place {
  readonly nodeId: NodeId
  /** The target to use if nothing is known about the volume's own target. */
  readonly fallback?: string | undefined
}

/** Finds the task that uses the volume. `task` has the label of the target that the job must use. */
function findUser(
  view: View,
  { name, nodeId, target, fallback }: Place & Pick<Query, 'name' | 'target'>,
): {
  readonly uses: readonly VolumeUse[]
  readonly user: Task | undefined
  readonly task: Parameters<typeof backupOrderOf>[1]['task']
} {
  const all = volumeUses(view).filter(({ names }) => names.includes(name))
  const uses = all.some((use) => use.nodeId === nodeId)
    ? all.filter((use) => use.nodeId === nodeId)
    : all
  const user = withBackupLabels(
    uses.length > 0 ? uses.map(({ task }) => task) : plannedTasks(view, name),
  )
  const chosen =
    target ?? (user === undefined ? (formerTargetOf(view, name) ?? fallback) : undefined)
  const labels: Labels = { ...user?.serviceLabels, ...defined({ [backupTargetLabel]: chosen }) }
  const slot = isGlobalVolume(view, { name, nodeId }) ? 0 : 1
  return { uses, user, task: { serviceName: '', slot, ...user, serviceLabels: labels, nodeId } }
}

/** Reports whether a global service has used the volume on the node, even if either has been removed. */
function isGlobalVolume(
  view: View,
  { name, nodeId }: Pick<BackupPlan, 'name' | 'nodeId'>,
): boolean {
  return formerNodeOf(view, nodeId)?.volumes.some((each) => each.name === name) === true
}

function findSource(
  view: View,
  { from: name, target, backupId }: Query,
  place: Place,
): RestoreSource | undefined {
  if (name === undefined) return undefined
  const kept = findSetAside(view, name, place.nodeId)
  if (kept !== undefined) {
    if (backupId === undefined) return { type: 'set-aside', name, from: kept.from }
    const text = `${describeVolume(name)} holds files that were set aside, so the restore needs no backup; omit ${backupId}`
    throw new CodedError('invalid-argument', text)
  }
  const isHere = holdersOf(view, name).includes(place.nodeId)
  const nodeId = (isHere ? undefined : soleHolderOf(view, name)) ?? place.nodeId
  const { task } = findUser(view, { ...place, name, nodeId, target })
  return { type: 'backups', order: backupOrderOf(view, { name, task }) }
}

function requireTarget(view: View, name: string): void {
  try {
    directoryNodeOf(view, targetOf(view, name))
  } catch (error) {
    if (!(error instanceof CodedError) || view.named('secret', name) !== undefined) throw error
    throw new CodedError(error.code, `${error.message}, or ${otherTargetsHint(view, name)}`)
  }
}

function readName(name: string): string {
  if (isDirectoryName(name) ? cleanPath(name) !== '/' : /^[a-zA-Z0-9][\w.-]+$/.test(name)) {
    return isDirectoryName(name) ? cleanPath(name) : name
  }
  throw new CodedError('invalid-argument', `"${name}" is not the name of a volume or directory`)
}

/** Returns the nodes on which tasks have used the volume, or else all nodes that have it. */
function holdersOf(view: View, name: string): readonly NodeId[] {
  const all = view.get('volume', name)?.places.filter(({ isMade }) => isMade) ?? []
  const used = all.filter(({ slots }) => slots.length > 0)
  return (used.length > 0 ? used : all).map(({ nodeId }) => nodeId)
}

/** Returns a task of each service that mounts the volume, for a volume that does not exist yet. */
function plannedTasks(view: View, name: string): readonly Task[] {
  return view
    .all('service')
    .filter(({ spec }) => spec.task.container.mounts?.some(({ source }) => source === name))
    .map((service) => trialTask(service.spec, service))
}

/** Returns the first task, but prefers a task whose service has labels for backups. */
function withBackupLabels(tasks: readonly Task[]): Task | undefined {
  const hasLabels = ({ serviceLabels }: Task): boolean =>
    Object.keys(serviceLabels).some((key) => key.startsWith('skep.backup.'))
  return tasks.find(hasLabels) ?? tasks[0]
}

function refusalOf(
  view: View,
  place: Pick<BackupPlan, 'name' | 'nodeId'>,
  type: JobType,
): CodedError | undefined {
  const { nodeId } = place
  const [node, name] = [view.get('node', nodeId), nameOfNode(view, nodeId)]
  if (node?.status.state !== 'ready') {
    const remedy = isGlobalVolume(view, place)
      ? `"agent node replace ${nodeId} NEW"`
      : '"agent volume mv --force" if that node has a copy, or else with "agent volume restore --node NODE"'
    const text = `node ${name} is ${node?.status.state ?? 'not in the cluster'}; wait until it is ready, or continue on another node WITHOUT THE LATEST CHANGES, with ${remedy}`
    return new CodedError('unavailable', text)
  }
  const isSelective = selectiveTypes.some((each) => each === type)
  if (supports(node, isSelective ? 'selective-restore' : 'volume-copies')) return undefined
  const lack = isSelective
    ? 'undo a restore, or restore single paths or from another volume'
    : 'back up or restore volumes'
  const text = `node ${name} runs an older agent that cannot ${lack}; run "agent upgrade"`
  return new CodedError('failed-precondition', text)
}
