// Finds the backups that the replacement of a node restores. The new node lists them, which also proves
// that it can reach their targets.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { parseTime } from '../../../core/base/time.ts'
import {
  type ChosenBackup,
  chooseBackups,
  type ListedVolume,
  ownBackups,
} from '../../../core/control/replace/choose-backups.ts'
import type { PlannedVolume, ReplacementPlan } from '../../../core/control/replace/plan.ts'
import { pauseOf } from '../../../core/control/volume/group-policy.ts'
import { backupOrderOf } from '../../../core/machine/volume/order-feed.ts'
import type { Labels } from '../../../core/object/meta.ts'
import { replicaPathOf } from '../../../core/object/volume/replica-volumes.ts'
import type { Backup } from '../../../core/object/volume/retention.ts'
import {
  backupPolicyOf,
  backupScheduleLabel,
  backupTargetLabel,
  repositoryName,
} from '../../../core/object/volume/storage-labels.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import { describeVolume } from '../../../core/object/volume/volume.ts'
import { allTargets, directoryNodeOf, targetOf } from '../../../core/store/backup-targets.ts'
import { otherTargetsHint } from '../../../core/store/restore-sources.ts'
import type { View } from '../../../core/store/view.ts'
import type { BackupRequest, SendMessage } from '../../volume/backups/messages.ts'
import { stampOf } from '../../volume/restic/tags.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { runOnNode } from './volume-backups.ts'

export interface ReplacementJob extends ReplacementPlan {
  readonly call: ClusterRequestContext
  readonly view: View
  readonly send: SendMessage
}

/** Throws unless each volume has a backup, is incidental, or is named by the parameter `accept-loss`. */
export async function findBackups(job: ReplacementJob): Promise<readonly ChosenBackup[]> {
  const { call, old, volumes, send } = job
  const [lostNames, askedIds] = [call.query.getAll('accept-loss'), call.query.getAll('backup')]
  const unknown = lostNames.find((name) => !volumes.some((each) => each.name === name))
  if (unknown !== undefined) {
    const text = `no global service has used "${unknown}" on ${old.hostname}; check the value of --accept-loss`
    throw new CodedError('invalid-argument', text)
  }
  const malformed = askedIds.find((id) => !/^[0-9a-f]{4,64}$/.test(id))
  if (malformed !== undefined)
    throw new CodedError(
      'invalid-argument',
      `"${malformed}" is not the ID of a backup; see "agent volume backups"`,
    )
  // A wrong name must not be answered with the advice to give up the data.
  const targetName = call.query.get('target')
  if (targetName !== null) targetOf(job.view, targetName)
  const listed: ListedVolume[] = []
  const flags: string[] = []
  for (const volume of volumes.filter(({ name }) => !lostNames.includes(name))) {
    try {
      listed.push({ volume, backups: await listRestorable(job, volume, askedIds) })
    } catch (error) {
      if (!(error instanceof CodedError) || call.signal.aborted) throw error
      if (error.code === 'not-found' && isIncidental(volume)) continue
      await send({
        Warning: `Skep cannot restore ${describeVolume(volume.name)}: ${error.message}.`,
      })
      flags.push(`--accept-loss ${shellWord(volume.name)}`)
    }
  }
  if (flags.length === 0) return chooseBackups(listed, askedIds)
  const searched = backupPolicyOf(labelsOf(job, volumes[0])).targetName
  const other = allTargets(job.view).length > 1 ? `, ${otherTargetsHint(job.view, searched)}` : ''
  const text = `${old.hostname} was not replaced, because some of its data cannot be restored; correct the cause${other}, or continue WITHOUT THAT DATA by adding "${flags.join(' ')}"`
  throw new CodedError('failed-precondition', text)
}

/** Reports whether the volume is anonymous, and its service has no backup schedule or target. */
function isIncidental({ name, task }: PlannedVolume): boolean {
  if (task === undefined || replicaPathOf(task.serviceName, name) === undefined) return false
  return !task.serviceLabels[backupScheduleLabel] && !task.serviceLabels[backupTargetLabel]
}

/** Returns the request that restores the backup on the new node. */
export function restoreRequest(
  job: ReplacementJob,
  { volume, backup }: ChosenBackup,
): BackupRequest {
  const request = { ...listRequest(job, volume), backupId: backup.id }
  if (volume.newName === volume.name) return { ...request, type: 'restore' }
  return {
    ...request,
    type: 'restore-selection',
    backups: [orderOf(job, { ...volume, name: volume.newName })],
    source: { type: 'backups', order: orderOf(job, volume) },
  }
}

async function listRestorable(
  job: ReplacementJob,
  volume: PlannedVolume,
  askedIds: readonly string[],
): Promise<readonly Backup[]> {
  const { call, view, old, node, send } = job
  const { targetName } = backupPolicyOf(labelsOf(job, volume))
  const target = targetOf(view, targetName)
  if (directoryNodeOf(view, target) === old.id && target.location.type === 'directory')
    throw new CodedError('not-found', `the target "${targetName}" is a directory on the old node`)
  const all: Backup[] = []
  await runOnNode(
    call,
    node.id,
    { ...listRequest(job, volume), isOfLostNode: true },
    {
      signal: call.signal,
      send: async ({ Backup, Tags = [], ...message }) => {
        if (Backup === undefined) return await send(message)
        const timeMs = parseTime(Backup.CreatedAt) ?? 0
        all.push({
          id: Backup.ID,
          timeMs,
          isStream: Backup.Type === 'command',
          ...defined({ stamp: stampOf(Tags) }),
        })
      },
    },
  )
  const own = ownBackups(old, { volume, backups: all })
  const latest = own.find(({ id }) => askedIds.some((asked) => id.startsWith(asked))) ?? own.at(-1)
  if (latest === undefined) {
    const isLocal = target.location.type === 'directory' && target.location.node === undefined
    const hint = isLocal
      ? `; attach the old node's backup disk to the new node at ${target.location.path}`
      : ''
    throw new CodedError(
      'not-found',
      `the target "${targetName}" has no backup of the old node's data${hint}`,
    )
  }
  if (!latest.isStream) return own.filter(({ isStream }) => !isStream)
  const text = `its backup is the output of a command; accept the loss, then run "agent volume restore --output FILE --node ${node.id} ${shellWord(volume.name)} ${latest.id.slice(0, 8)}", and load that file`
  throw new CodedError('failed-precondition', text)
}

function listRequest(job: ReplacementJob, volume: PlannedVolume): BackupRequest {
  const tasks = volume.task === undefined ? [] : [volume.task]
  return {
    type: 'list',
    backups: [orderOf(job, volume)],
    pause: pauseOf([]),
    isPruning: false,
    tasks,
  }
}

/** The parameter `target` names a former target, for example because its credentials were on the lost node. */
function labelsOf({ call }: ReplacementJob, { task }: Partial<PlannedVolume> = {}): Labels {
  return {
    ...task?.serviceLabels,
    ...defined({ [backupTargetLabel]: call.query.get('target') ?? undefined }),
  }
}

function orderOf(job: ReplacementJob, volume: PlannedVolume): BackupOrder {
  const [{ view, old, node }, { name, task, identity }] = [job, volume]
  const user = {
    serviceName: '',
    slot: 0,
    nodeId: node.id,
    ...task,
    serviceLabels: labelsOf(job, volume),
  }
  const repository = repositoryName(name, old.backupName)
  const { ownerId: _newId, ...order } = backupOrderOf(view, { name, task: user })
  return { ...order, repository, ...defined({ identity }) }
}
