// Serves the routes for the backups of a volume. The manager plans the job (backup-plan.ts), and a node
// does the work. All routes accept `node` and `target`, and `backup` is the ID of a backup.
//
//   GET  /skep/volumes/{name}/backups     a JSON array; the header Skep-Warnings has any warnings
//   POST /skep/volumes/{name}/backup      lines of JSON (BackupMessage); if the job
//   POST /skep/volumes/{name}/download    fails after the first line, the last line is {"Error": ...}
//   POST /skep/volumes/{name}/restore
//   POST /skep/volumes/{name}/verify
//   POST /skep/volumes/{name}/forget      `backup` is required, and may be an origin
//
// A released manager would ignore `path`, which is repeatable, and `from`. It does not know these jobs:
//
//   POST /skep/volumes/{name}/files                 `path`
//   POST /skep/volumes/{name}/download-selection    `path`
//   POST /skep/volumes/{name}/restore-selection     `path`, `from`
//   POST /skep/volumes/{name}/undo

import { defined } from '../../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { parseTime } from '../../../core/base/time.ts'
import { checkRestored } from '../../../core/command/volume/move.ts'
import type { AuditedJob } from '../../../core/object/access/audit.ts'
import { isWanted } from '../../../core/object/task.ts'
import { claimsOf, describeVolume } from '../../../core/object/volume/volume.ts'
import { stopCommand } from '../../../core/spec/service-advice.ts'
import { passwordWarning } from '../../../core/status/volume/restore-progress.ts'
import { otherTargetsHint } from '../../../core/store/restore-sources.ts'
import type { View } from '../../../core/store/view.ts'
import { dataOn, isVolumeLost } from '../../../core/store/volume-data.ts'
import { groupOn, nameOfNode } from '../../../core/store/volume-groups.ts'
import { drained } from '../../base/drained.ts'
import {
  type BackupClient,
  type BackupJson,
  type BackupMessage,
  type BackupRequest,
  isRestore,
  requestTypes,
  type SendMessage,
} from '../../volume/backups/messages.ts'
import { auditJob } from '../access/job-audit.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { type BackupPlan, planJob } from './backup-plan.ts'
import { untilReported } from './node-report.ts'
import { awaitCopies } from './restore-wait.ts'

const auditedAs: Readonly<
  Record<Exclude<BackupRequest['type'], 'list' | 'files'>, AuditedJob['job']>
> = {
  backup: 'backup',
  download: 'download',
  'download-selection': 'download',
  restore: 'restore',
  'restore-selection': 'restore',
  undo: 'restore',
  verify: 'verify',
  forget: 'forget',
}

export async function listBackups(call: ClusterRequestContext): Promise<void> {
  const view = await readView(call)
  const { name, nodeId, request } = planJob(call, view, 'list')
  const backups: BackupJson[] = []
  const warnings = new URLSearchParams()
  await runOnNode(call, nodeId, request, {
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
  if (backups.length === 0 && !call.query.has('target')) {
    const target = request.backups[0]?.policy.targetName ?? ''
    const text = `The target "${target}" has no backups of ${describeVolume(name)}. If they are elsewhere, ${otherTargetsHint(view, target)}. After a rename, they stay under the former name, which "agent volume restore --from" accepts.`
    warnings.append('warning', text)
  }
  if (warnings.size > 0) call.response.setHeader('Skep-Warnings', warnings.toString())
  sendJson(call, 200, backups)
}

export async function runBackupJob(call: ClusterRequestContext): Promise<void> {
  const type = requestTypes.find((each) => each === param(call, 1))
  if (type === undefined || type === 'list') throw new CodedError('not-found', 'page not found')
  const { api, response } = call
  const view =
    isRestore(type) || type === 'forget' ? await api.backend.read() : await readView(call)
  const plan = planJob(call, view, type)
  if (isRestore(type)) checkRestore(view, plan)
  const subject = { volume: plan.name, ...defined({ backup: plan.request.backupId }) }
  const Warning =
    type === 'files' ? undefined : await auditJob(call, { job: auditedAs[type], ...subject })
  const send = messageWriter(response)
  try {
    await runPlan(call, plan, send)
    if (Warning !== undefined) await send({ Warning })
  } catch (error) {
    if (!response.headersSent) throw error
    await send({ Error: `the job on ${nameOfNode(view, plan.nodeId)} failed: ${reasonOf(error)}` })
  }
  response.end()
}

/** Runs a request on a node. The error of a lost connection does not say which node was lost. */
export async function runOnNode(
  { api: { backend } }: ClusterRequestContext,
  nodeId: NodeId,
  request: BackupRequest,
  client: BackupClient,
): Promise<void> {
  await backend.runBackupRequest(nodeId, request, client).catch((cause: unknown) => {
    const { view } = backend.stale()
    const isReady = view.get('node', nodeId)?.status.state === 'ready'
    if (!(cause instanceof CodedError) || nodeId === backend.state().nodeId) throw cause
    // A node whose agent has crashed still counts as ready. An error that a node has sent has no cause.
    if (isReady && (cause.code !== 'unavailable' || cause.cause === undefined)) throw cause
    const text = `node ${nameOfNode(view, nodeId)} became unreachable (${cause.message}); check "agent node ls", and try again`
    throw new CodedError(cause.code, text, { cause })
  })
}

/** Returns a function that writes one line of a job's response. */
export function messageWriter(
  response: ClusterRequestContext['response'],
): (message: BackupMessage & { readonly Error?: string }) => Promise<void> {
  return async (message) => {
    if (response.writableEnded) return
    if (!response.headersSent) response.writeHead(200, { 'Content-Type': 'application/x-ndjson' })
    if (!response.write(`${JSON.stringify(message)}\n`)) await drained(response)
  }
}

/** Lets the node do the job, and then records its result in the cluster state. */
async function runPlan(
  call: ClusterRequestContext,
  { name, nodeId, request }: BackupPlan,
  send: SendMessage,
): Promise<void> {
  const { backend } = call.api
  const look = () => {
    const { view } = backend.stale()
    return { group: groupOn(view, nodeId, [name]), identity: dataOn(view, nodeId, name)?.identity }
  }
  let before = look()
  let result: BackupMessage = {}
  await runOnNode(call, nodeId, request, {
    send: async ({ Survey, Restored, ...message }) => {
      result = { ...result, ...defined({ Survey, Restored, SetAside: message.SetAside }) }
      // The node's last step is the exchange of the files.
      if (message.Status !== undefined) before = look()
      if (Survey === undefined) await send(message)
    },
    signal: call.signal,
  })
  const { Survey: survey, Restored: restored, SetAside: aside } = result
  if (isRestore(request.type)) {
    await backend.submit({
      type: 'volume.restored',
      name,
      nodeId,
      ...(request.source && { isClaimed: true }),
    })
  }
  await untilReported(
    call,
    (latest) => aside === undefined || dataOn(latest, nodeId, aside)?.setAside !== undefined,
  )
  const { group } = before
  if (survey !== undefined && group !== undefined) {
    const report = { type: 'surveyed', id: group.id, epoch: group.epoch, name, survey } as const
    await backend.submit({ type: 'storage.report', nodeId, reports: [report] })
  }
  if (!isRestore(request.type)) return
  const names = [name, ...(request.source?.type === 'backups' ? [request.source.order.name] : [])]
  const Warning = passwordWarning(
    backend.stale().view,
    names,
    parseTime(restored?.backupAt ?? '') ?? Infinity,
  )
  if (Warning !== undefined) await send({ Warning })
  await awaitCopies(call, { name, nodeId, before, restored }, send)
}

function checkRestore(view: View, plan: BackupPlan): void {
  const [lostId] = checkRestored(view, plan)
  if (!plan.isPartial) checkSoleVolume(view, plan)
  else if (lostId !== undefined) {
    const text = `the other files of ${describeVolume(plan.name)} are on ${nameOfNode(view, lostId)}, so its tasks would start with only the selected paths; restore the whole volume`
    throw new CodedError('failed-precondition', text)
  }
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
      task.slot === 0 ? `drain ${nameOfNode(view, nodeId)}` : `run "${stopCommand(task)}"`
    const text = `${task.serviceName} also writes to ${describeVolume(other)}, so it would start with data from two different times; ${stop}, restore each volume from the same time, and then start the service again`
    throw new CodedError('failed-precondition', text)
  }
}
