// Serves the routes of `agent node replace`. `{id}` is the old node, and the parameter `node` is the new one.
//
//   POST   /skep/nodes/{id}/replacement    lines of JSON, as for a restore; takes `force`, `target`, and any
//                                          number of `accept-loss` and `backup`
//   DELETE /skep/nodes/{id}/replacement    cancels an unfinished replacement

import { defined } from '../../../core/base/defined.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { formatUtc } from '../../../core/base/time.ts'
import { requireBegun } from '../../../core/command/node-replacement.ts'
import type { ChosenBackup } from '../../../core/control/replace/choose-backups.ts'
import { findPair } from '../../../core/control/replace/find-pair.ts'
import { planReplacement, requireUnused } from '../../../core/control/replace/plan.ts'
import { nodeName } from '../../../core/object/node.ts'
import { isReplacing, type NodePair } from '../../../core/object/node-replacement.ts'
import { isEnded } from '../../../core/object/task.ts'
import { volumeCommand } from '../../../core/object/volume/backup-commands.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { passwordWarning } from '../../../core/status/volume/restore-progress.ts'
import type { View } from '../../../core/store/view.ts'
import { dataOn } from '../../../core/store/volume-data.ts'
import { systemClock } from '../../base/clock.ts'
import type { BackupMessage } from '../../volume/backups/messages.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readFlag, sendWarnings } from '../http/request-context.ts'
import { untilReported } from './node-report.ts'
import { findBackups, type ReplacementJob, restoreRequest } from './replacement-backups.ts'
import { messageWriter, runOnNode } from './volume-backups.ts'

const pollMs = 250
/** The new nodes of the requests in progress. A second request would restore the same volumes again. */
const busyIds = new Set<NodeId>()

export async function replaceNode(call: ClusterRequestContext): Promise<void> {
  const view = await call.api.backend.read()
  const pair = readPair(call, view)
  const send = messageWriter(call.response)
  const node = view.get('node', pair.newId)
  if (busyIds.has(pair.newId))
    throw new CodedError(
      'conflict',
      `another command is restoring the volumes of node ${pair.newId}; wait until it has ended`,
    )
  busyIds.add(pair.newId)
  try {
    if (node?.replacement?.oldId === pair.oldId && node.replacement.isFinished)
      await send({
        Message: `${nodeName(node)} has already replaced ${node.replacement.oldHostname} (${pair.oldId}).`,
      })
    else await runJob({ ...planReplacement(view, pair), call, view, send })
  } catch (error) {
    if (!call.response.headersSent) throw error
    if (isReplacing(call.api.backend.stale().view.get('node', pair.newId)))
      await send({
        Warning: 'The new node runs no tasks until you repeat this command successfully.',
      })
    await send({ Error: reasonOf(error) })
  } finally {
    busyIds.delete(pair.newId)
  }
  call.response.end()
}

export async function cancelReplacement(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const pair = readPair(call, await backend.read())
  sendWarnings(call, (await backend.submit({ type: 'node.replace-cancel', ...pair })).warnings)
}

function readPair(call: ClusterRequestContext, view: View): NodePair {
  const name = call.query.get('node')
  if (!name) throw new CodedError('invalid-argument', 'the name of the new node is empty')
  return findPair(view, param(call), name)
}

async function runJob(job: ReplacementJob): Promise<void> {
  const { call, view, old, node, volumes, send } = job
  const { backend } = call.api
  const pair = { oldId: old.id, newId: node.id }
  const isForced = readFlag(call, 'force')
  if (!isForced && !isReplacing(node)) requireUnused(view, job, systemClock.nowMs())
  if (volumes.length > 0) await send({ Message: `Looking for the backups of ${old.hostname}.` })
  const chosen = await findBackups(job)
  await backend.submit({ type: 'node.replace', ...pair, isForced })
  await untilStopped(job, pair)
  for (const each of chosen) {
    const { volume, backup } = each
    const { restored } = requireBegun(await backend.read(), pair).replacement
    if (!restored.some(({ backupId }) => backupId === backup.id)) await restore(job, pair, each)
    await send({
      Message: `Restored backup ${backup.id.slice(0, 8)} from ${formatUtc(backup.timeMs)} into ${describeVolume(volume.newName)}.`,
      ...defined({ Warning: passwordWarning(view, [volume.name], backup.timeMs) }),
    })
  }
  call.signal.throwIfAborted()
  const { warnings } = await backend.submit({ type: 'node.replace-finish', ...pair })
  for (const { name } of volumes.filter((each) => !chosen.some(({ volume }) => volume === each)))
    await send({
      Warning: `The tasks start without the old node's data in ${describeVolume(name)}.`,
    })
  for (const Warning of warnings) await send({ Warning })
  await send({
    Message: `${nodeName(node)} has replaced ${old.hostname}, and is starting its tasks.`,
  })
}

/** Waits until the global tasks of the drained node have ended. Throws if that node is lost meanwhile. */
async function untilStopped({ call, send }: ReplacementJob, pair: NodePair): Promise<void> {
  for (;;) {
    const view = await call.api.backend.read()
    planReplacement(view, pair)
    requireBegun(view, pair)
    const task = view
      .tasksOfNode(pair.newId)
      .find(({ slot, status }) => slot === 0 && !isEnded(status.state))
    if (task === undefined) return
    await send({ Status: `Stopping ${task.serviceName}` })
    await systemClock.sleep(pollMs, call.signal)
  }
}

async function restore(job: ReplacementJob, pair: NodePair, chosen: ChosenBackup): Promise<void> {
  const { call, send } = job
  const { backend } = call.api
  const name = chosen.volume.newName
  let result: BackupMessage = {}
  await runOnNode(call, pair.newId, restoreRequest(job, chosen), {
    signal: call.signal,
    send: async ({ Status, Current, Total, Warning, Restored, SetAside }) => {
      // A command on another manager may have cancelled the replacement, or started the tasks.
      requireBegun(backend.stale().view, pair)
      result = { ...result, ...defined({ Restored, SetAside }) }
      await send(defined({ Status, Current, Total, Warning }))
    },
  })
  const identity = result.Restored?.identity
  const restored = {
    name,
    backupId: chosen.backup.id,
    ...defined({ identity: identity ?? chosen.backup.stamp?.origin }),
  }
  await backend.submit({ type: 'node.replace', ...pair, isForced: false, restored })
  await untilReported(call, (view) => dataOn(view, pair.newId, name)?.identity?.id === identity?.id)
  if (result.SetAside === undefined) return
  const discard = volumeCommand('discard', result.SetAside, pair.newId)
  await send({
    Message: `The files that the new node had in ${describeVolume(name)} were set aside. To delete them, run "${discard}".`,
  })
}
