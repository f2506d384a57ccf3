// Serves the routes for the backups of a volume. The manager looks up the volume's node, service and
// target, and the node does the work. All routes accept `node` and `target`, and the last four
// accept `backup`, which is a backup's ID.
//
//   GET  /skep/volumes/{name}/backups     a JSON array; the header Skep-Warnings has any warnings
//   POST /skep/volumes/{name}/backup      lines of JSON (BackupMessage); if the job
//   POST /skep/volumes/{name}/download    fails after the first line, the last line is {"Error": ...}
//   POST /skep/volumes/{name}/restore
//   POST /skep/volumes/{name}/verify
//   POST /skep/volumes/{name}/forget      `backup` is required, and may be an origin

import { defined } from '../../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { checkRestored } from '../../../core/command/volume/move.ts'
import { pauseOf } from '../../../core/control/volume/group-policy.ts'
import { volumeUses } from '../../../core/control/volume/volume-uses.ts'
import { backupOrderOf } from '../../../core/machine/volume/order-feed.ts'
import { supports } from '../../../core/object/agent-capability.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { isWanted, type Task } from '../../../core/object/task.ts'
import {
  backupKeepLabel,
  backupPolicyOf,
  backupTargetLabel,
} from '../../../core/object/volume/storage-labels.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import { claimsOf, describeVolume, isDirectoryName } from '../../../core/object/volume/volume.ts'
import { trialTask } from '../../../core/schedule/placement-check.ts'
import { directoryNodeOf, targetOf } from '../../../core/store/backup-targets.ts'
import type { View } from '../../../core/store/view.ts'
import { dataOn, isVolumeLost } from '../../../core/store/volume-data.ts'
import { groupOn, nameOfNode } from '../../../core/store/volume-groups.ts'
import { drained } from '../../base/drained.ts'
import type {
  Acceptance,
  BackupJson,
  BackupMessage,
  BackupRequest,
} from '../../volume/backups/messages.ts'
import { auditJob } from '../access/job-audit.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readFlag, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { untilReported } from './node-report.ts'

const jobs = ['backup', 'download', 'restore', 'verify', 'forget'] as const

export async function listBackups(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const { name, nodeId, request } = plan(call, view, 'list')
  const backups: BackupJson[] = []
  const warnings = new URLSearchParams()
  await call.api.backend.runBackupRequest(nodeId, request, {
    send: async ({ Backup, Warning }) => {
      if (Backup !== undefined) backups.push(Backup)
      if (Warning !== undefined) warnings.append('warning', Warning)
    },
    signal: call.signal,
  })
  if (backups.length === 0 && view.get('volume', name) === undefined) {
    const text = `Neither the cluster nor the target has ${describeVolume(name)}. Check the name with "agent volume ls".`
    warnings.append('warning', text)
  }
  if (warnings.size > 0) call.response.setHeader('Skep-Warnings', warnings.toString())
  sendJson(call, 200, backups)
}

export async function runBackupJob(call: ClusterRequestContext): Promise<void> {
  const type = jobs.find((each) => each === param(call, 1))
  if (type === undefined) throw new CodedError('not-found', 'page not found')
  const { api, response, signal } = call
  const view =
    type === 'restore' || type === 'forget' ? await api.backend.read() : await readView(call)
  const { name, nodeId, request } = plan(call, view, type)
  const restored = { type: 'volume.restored', name, nodeId } as const
  if (type === 'restore') {
    checkRestored(view, restored)
    checkSoleVolume(view, restored)
  }
  const job = { job: type, volume: name, ...defined({ backup: request.backupId }) }
  const Warning = await auditJob(call, job)
  let survey: BackupMessage['Survey']
  let aside: string | undefined
  const send = async (message: BackupMessage & { readonly Error?: string }): Promise<void> => {
    survey ??= message.Survey
    aside ??= message.SetAside
    if (response.writableEnded || message.Survey !== undefined) return
    if (!response.headersSent) response.writeHead(200, { 'Content-Type': 'application/x-ndjson' })
    if (!response.write(`${JSON.stringify(message)}\n`)) await drained(response)
  }
  try {
    await api.backend.runBackupRequest(nodeId, request, { send, signal })
    if (Warning !== undefined) await send({ Warning })
    if (type === 'restore') await api.backend.submit(restored)
    await untilReported(
      call,
      (latest) => aside === undefined || dataOn(latest, nodeId, aside)?.setAside !== undefined,
    )
    const group = groupOn(view, nodeId, [name])
    if (survey !== undefined && group !== undefined) {
      const report = { type: 'surveyed', id: group.id, epoch: group.epoch, name, survey } as const
      await api.backend.submit({ type: 'storage.report', nodeId, reports: [report] })
    }
  } catch (error) {
    if (!response.headersSent) throw error
    await send({ Error: `the job on ${nameOfNode(view, nodeId)} failed: ${reasonOf(error)}` })
  }
  response.end()
}

export function readAcceptance(call: ClusterRequestContext): Acceptance {
  return {
    isShrinkAccepted: readFlag(call, 'accept-shrink'),
    isRepositoryNew: readFlag(call, 'new-repository'),
  }
}

/** Chooses the node that does the work, and builds its request. */
function plan(
  call: ClusterRequestContext,
  view: View,
  type: BackupRequest['type'],
): { readonly name: string; readonly nodeId: NodeId; readonly request: BackupRequest } {
  const name = readName(param(call))
  const [asked, backupId] = [call.query.get('node'), call.query.get('backup') ?? undefined]
  const target = call.query.get('target') ?? undefined
  if (target === '') throw new CodedError('invalid-argument', 'the name of the target is empty')
  const form = type === 'forget' ? /^[\w-]{4,64}$/ : /^([0-9a-f]{4,64}|latest)$/
  if (backupId !== undefined && !form.test(backupId)) {
    const text = `"${backupId}" is not the ID of a backup; see "agent volume backups ${name}"`
    throw new CodedError('invalid-argument', text)
  }
  const ownId = asId<NodeId>(call.api.backend.state().nodeId ?? '')
  const holders = holdersOf(view, name)
  if (asked === null && holders.length > 1) {
    const names = holders.map((id) => nameOfNode(view, id)).sort()
    const text = `${describeVolume(name)} exists on several nodes (${names.join(', ')}); select one with --node`
    throw new CodedError('invalid-argument', text)
  }
  const nodeId = asked === null ? (holders[0] ?? ownId) : asId<NodeId>(asked)
  if (type === 'backup' && !holders.includes(nodeId)) {
    const where = asked === null ? 'in the cluster' : `on ${nameOfNode(view, nodeId)}`
    const text = `${describeVolume(name)} is not in use ${where}; see "agent volume ls"`
    throw new CodedError('not-found', text)
  }
  const all = volumeUses(view).filter(({ names }) => names.includes(name))
  const uses = all.some((use) => use.nodeId === nodeId)
    ? all.filter((use) => use.nodeId === nodeId)
    : all
  const user = withBackupLabels(
    uses.length > 0 ? uses.map(({ task }) => task) : plannedTasks(view, name),
  )
  const labels: Labels = { ...user?.serviceLabels, ...defined({ [backupTargetLabel]: target }) }
  const { targetName, schedule } = backupPolicyOf(labels)
  directoryNodeOf(view, targetOf(view, targetName))
  const task = { serviceName: '', slot: 1, ...user, serviceLabels: labels, nodeId }
  // The volumes of one task are read in the same pause, so they are backed up and tested together.
  const together = uses.find((use) => use.task === user)?.names ?? []
  const names = new Set([name, ...(type === 'backup' || type === 'verify' ? together : [])])
  const request: BackupRequest = {
    type,
    backups: [...names].map((each) => backupOrderOf(view, { name: each, task })),
    pause: pauseOf(uses),
    // A manual backup must not displace today's scheduled one, which the user may want to restore.
    isPruning: schedule === undefined && (labels[backupKeepLabel] ?? '') !== '',
    tasks: user === undefined ? [] : [user],
    ...defined({ backupId }),
    ...readAcceptance(call),
  }
  const refusal = refusalOf(view, nodeId)
  if (refusal !== undefined && type !== 'list' && type !== 'download') throw refusal
  return { name, nodeId: refusal === undefined ? nodeId : ownId, request }
}

/** Throws if a task would start with the restored volume and the newer data of its other volumes. */
function checkSoleVolume(
  view: View,
  { name, nodeId }: { readonly name: string; readonly nodeId: NodeId },
): void {
  for (const task of view.tasksOfNode(nodeId).filter(isWanted)) {
    const names = claimsOf(task).flatMap((each) => (each.isReadOnly === true ? [] : each.name))
    const other = names.find((each) => each !== name)
    const isWaiting = names.some((each) => isVolumeLost(view, nodeId, each))
    if (other === undefined || !names.includes(name) || isWaiting) continue
    const stop =
      task.slot === 0
        ? `drain ${nameOfNode(view, nodeId)}`
        : `run "agent service scale ${task.serviceName}=0"`
    const text = `${task.serviceName} also writes to ${describeVolume(other)}, so it would start with data from two different times; ${stop}, restore each volume from the same time, and then start the service again`
    throw new CodedError('failed-precondition', text)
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

function refusalOf(view: View, nodeId: NodeId): CodedError | undefined {
  const [node, name] = [view.get('node', nodeId), nameOfNode(view, nodeId)]
  if (node?.status.state !== 'ready') {
    const text = `node ${name} is ${node?.status.state ?? 'not in the cluster'}; wait until it is ready, or continue on another node WITHOUT THE LATEST CHANGES, with "agent volume mv --force" if that node has a copy, or else with "agent volume restore --node NODE"`
    return new CodedError('unavailable', text)
  }
  if (supports(node, 'volume-copies')) return undefined
  const text = `node ${name} runs an older agent that cannot back up or restore volumes; run "agent upgrade"`
  return new CodedError('failed-precondition', text)
}
