// Describes the copies, backups and moves of volumes for the API. The descriptions include finished
// phrases with ages, so that the CLI and the web UI agree and do not depend on their own clocks.

import { defined } from '../../base/defined.ts'
import type { NodeId } from '../../base/id.ts'
import { formatHumanDuration, formatTime } from '../../base/time.ts'
import { isUp, isWanted, slotName } from '../../object/task.ts'
import { restoreFailure } from '../../object/volume/backup-survey.ts'
import { backupScheduleLabel } from '../../object/volume/storage-labels.ts'
import { describeVolume, isDirectoryName, serviceOfSlot } from '../../object/volume/volume.ts'
import { partOf } from '../../object/volume/volume-copy.ts'
import type {
  BackupStatus,
  JobOutcome,
  VolumeCopy,
  VolumeGroup,
} from '../../object/volume/volume-group.ts'
import { isBypassed } from '../../schedule/outside-data.ts'
import { type BackupVerdict, backupFaults, judgeBackup } from '../../schedule/usable-backup.ts'
import { labelsOfVolume } from '../../spec/lifted-labels.ts'
import type { View } from '../../store/view.ts'
import { isCurrent, rankCopies } from '../../store/volume-copies.ts'
import { setAsideOn } from '../../store/volume-data.ts'
import {
  endedBackupsOf,
  groupOn,
  groupsOf,
  holdsCopy,
  nameOfNode,
  placeOn,
} from '../../store/volume-groups.ts'
import { formatAge, formatNames } from '../wording.ts'
import { phaseWords, withNodeNames } from './group-facts.ts'

interface NodeJson {
  readonly ID: string
  readonly Hostname: string
}

/** The fields that a volume on one node has if it belongs to a group. */
export interface StorageJson {
  readonly Role?: 'primary' | 'copy' | 'set-aside'
  /** Phrases such as "copy on n3 is 40 seconds old". Their wording may change. */
  readonly Notes?: readonly { readonly Text: string; readonly IsProblem: boolean }[]
  readonly Group?: object
}

export interface MoveJson {
  readonly State: 'moving' | 'starting' | 'done' | 'failed'
  readonly To: NodeJson
  readonly Phase: string
  readonly Message: string
  /** The round that the primary is sending to the destination. */
  readonly Progress?: {
    readonly ReadBytes: number
    readonly TotalBytes: number
    readonly SentBytes: number
  }
}

type Note = NonNullable<StorageJson['Notes']>[number]

/** Returns the role of the volume on the node, and the state of its group. */
export function storageJson(
  view: View,
  { name, nodeId, nowMs }: { name: string; nodeId: NodeId | undefined; nowMs: number },
): StorageJson {
  const age = (atMs: number): string => formatHumanDuration(nowMs - atMs).toLowerCase()
  const copyNote = (words: string, { cutAtMs, error }: VolumeCopy): Note => ({
    Text: `${words} (${cutAtMs === undefined ? 'incomplete' : `${age(cutAtMs)} old`}${error === undefined ? '' : ', failing'})`,
    IsProblem: error !== undefined,
  })
  const aside = setAsideOn(view, nodeId).find((each) => each.name === name)
  if (aside !== undefined) {
    return {
      Role: 'set-aside',
      Notes: [{ Text: `set aside from ${aside.from}`, IsProblem: aside.cause !== 'restored' }],
    }
  }
  for (const group of [groupOn(view, nodeId, [name]) ?? [], view.spreadGroups()].flat()) {
    if (group.isRetired === true || !group.names.includes(name)) continue
    const { primaryId, copies, move } = partOf(group, [name])
    const own = copies.find((each) => each.nodeId === nodeId)
    if (own === undefined && primaryId !== nodeId) continue
    const verdict = judgeBackup(view, { name, nodeId: primaryId })
    const stored = group.backups.find((each) => each.name === name)
    const status = stored && shownStatus(stored, verdict)
    if (own !== undefined) {
      const Notes = [copyNote(`copy from ${nameOfNode(view, primaryId)}`, own)]
      return { Role: 'copy', Notes, Group: groupJson(view, { ...group, copies }, status) }
    }
    const Notes = [
      ...(move === undefined ? [] : [note(`moving to ${nameOfNode(view, move.toNodeId)}`)]),
      ...copies
        .filter((each) => each.nodeId !== move?.toNodeId)
        .map((each) => copyNote(`copy on ${nameOfNode(view, each.nodeId)}`, each)),
      ...(isBypassed(view, { name, nodeId })
        ? [{ Text: backupFaults.bypassed, IsProblem: true }]
        : []),
      ...(status === undefined ? [] : backupNotes(status, verdict, age)),
      ...(status === undefined ? [] : scheduleNotes(view, primaryId, name)),
      ...endedBackupsOf(group)
        .filter((each) => each.name === name)
        .map(({ sinceMs }) => note(`scheduled backups ended ${age(sinceMs)} ago`)),
    ]
    return { Role: 'primary', Notes, Group: groupJson(view, { ...group, copies }, status) }
  }
  const isDropped = nodeId !== undefined && holdsCopy(view, nodeId, name)
  return isDropped ? { Notes: [note('copy that is being removed')] } : {}
}

/** Returns what protects the data on the node against the loss of its disk. */
export function protectionOf(
  view: View,
  { name, nodeId }: { readonly name: string; readonly nodeId: NodeId | undefined },
): readonly ('copy' | 'backup' | 'manual backup')[] {
  if (isBypassed(view, { name, nodeId })) return []
  const group = groupOn(view, nodeId, [name])
  const hasCopy = group?.wanted && rankCopies(view, group, [name]).some(isCurrent)
  const copy = hasCopy ? (['copy'] as const) : []
  const { type } = judgeBackup(view, { name, nodeId })
  const isManual = group?.backups.some((each) => each.name === name) !== true
  return type === 'usable' ? [...copy, isManual ? 'manual backup' : 'backup'] : copy
}

/** Returns the status without the successes that no longer protect the volume. */
export function shownStatus(status: BackupStatus, verdict: BackupVerdict): BackupStatus {
  if (verdict.type === 'usable') return status
  const [backup, verify] = [status.backup, status.verify].map(
    (outcome) => outcome && defined({ error: outcome.error }),
  )
  return { ...status, ...defined({ backup, verify }) }
}

function backupNotes(
  { backup, verify }: BackupStatus,
  { type }: BackupVerdict,
  age: (atMs: number) => string,
): readonly Note[] {
  const jobNotes = (noun: string, { succeededAtMs, error }: JobOutcome = {}): Note[] => [
    ...(succeededAtMs === undefined ? [] : [note(`${noun} ${age(succeededAtMs)} ago`)]),
    ...(error === undefined
      ? []
      : [
          {
            Text: `latest ${noun} ${error.startsWith(restoreFailure) ? 'damaged' : 'failed'}`,
            IsProblem: true,
          },
        ]),
  ]
  const jobs = [...jobNotes('backup', backup), ...jobNotes('test restore', verify)]
  const isExplained = (type === 'never' && backup) || (type === 'damaged' && jobs.length > 0)
  if (type === 'usable' || type === 'bypassed' || isExplained) return jobs
  return [{ Text: backupFaults[type], IsProblem: type === 'unusable-target' }, ...jobs]
}

function scheduleNotes(view: View, nodeId: NodeId, name: string): readonly Note[] {
  const schedules = (placeOn(view, nodeId, name)?.slots ?? []).flatMap((slot) => {
    const { labels = {}, task } = view.named('service', serviceOfSlot(slot))?.spec ?? {}
    const mounts = (task?.container.mounts ?? []).filter(({ source }) => source === name)
    return labelsOfVolume(labels, mounts)[backupScheduleLabel] || []
  })
  return schedules.slice(0, 1).map((schedule) => note(`schedule ${schedule}`))
}

function note(Text: string): Note {
  return { Text, IsProblem: false }
}

function groupJson(view: View, group: VolumeGroup, status: BackupStatus | undefined): object {
  const { move, lastMove } = group
  const node = (id: NodeId): NodeJson => nodeJson(view, id)
  const time = (atMs: number | undefined) => (atMs === undefined ? undefined : formatTime(atMs))
  const job = (outcome: JobOutcome | undefined) =>
    outcome && defined({ SucceededAt: time(outcome.succeededAtMs), Error: outcome.error })
  return defined({
    Names: group.names,
    Primary: node(group.primaryId),
    Copies: group.copies.map(({ nodeId, cutAtMs, error }) =>
      defined({ Node: node(nodeId), CopiedAt: time(cutAtMs), Error: error }),
    ),
    Move: move && {
      To: node(move.toNodeId),
      Cause: move.cause,
      Phase: move.phase,
      StartedAt: time(move.startedAtMs),
    },
    LastMove: lastMove && {
      From: node(lastMove.fromNodeId),
      To: node(lastMove.toNodeId),
      Cause: lastMove.cause,
      EndedAt: time(lastMove.atMs),
      ...defined({ Error: lastMove.error, CopyAgeMs: lastMove.copyAgeMs }),
    },
    Backup: job(status?.backup),
    BackupSize: status?.sizeBytes,
    TestRestore: job(status?.verify),
  })
}

function nodeJson(view: View, id: NodeId): NodeJson {
  return { ID: id, Hostname: nameOfNode(view, id) }
}

/** Returns the group that is moving the volume to the node. */
export function movingGroup(view: View, name: string, toNodeId: NodeId): VolumeGroup | undefined {
  return groupsOf(view, name).find(({ move }) => move?.toNodeId === toNodeId)
}

/**
 * Describes how far the volume has come on its way to the node. The result does not need the group,
 * which may be removed as soon as its move has ended.
 */
export function moveJson(
  view: View,
  name: string,
  toNodeId: NodeId,
  Progress?: MoveJson['Progress'],
): MoveJson {
  const To = nodeJson(view, toNodeId)
  const moving = movingGroup(view, name, toNodeId)
  if (moving?.move !== undefined) {
    // An error stays recorded until a round has ended, which can take hours.
    const isSending = (Progress?.SentBytes ?? 0) > 0
    const { error } = moving.copies.find(({ nodeId }) => nodeId === toNodeId && !isSending) ?? {}
    const Phase = `${phaseWords[moving.move.phase]}${error === undefined ? '' : `, retrying after an error: ${withNodeNames(view, moving, error)}`}`
    const Message = `The ${describeVolume(name)} is moving to ${To.Hostname}.`
    return { State: 'moving', To, Phase, Message, ...defined({ Progress }) }
  }
  const group = groupsOf(view, name).find(({ lastMove }) => lastMove?.toNodeId === toNodeId)
  const place = view.get('volume', name)?.places.find(({ nodeId }) => nodeId === toNodeId)
  const hasArrived = group ? group.primaryId === toNodeId : place !== undefined
  if (!hasArrived) {
    const reason = group?.lastMove?.error ?? 'the move has ended'
    const Message = `${describeVolume(name)} was not moved to ${To.Hostname}: ${reason}`
    return { State: 'failed', To, Phase: '', Message }
  }
  const { copyAgeMs, fromNodeId, losslessEpoch } = group?.lastMove ?? {}
  const others = (group?.names ?? []).filter((each) => each !== name)
  const isLeft =
    copyAgeMs === undefined && group?.wanted === undefined && group?.names.some(isDirectoryName)
  const arrived = [
    `The ${describeVolume(name)} is now on ${To.Hostname}`,
    others.length === 0 ? '.' : `, together with ${formatNames(others)}.`,
    copyAgeMs === undefined || fromNodeId === undefined || losslessEpoch !== undefined
      ? ''
      : ` It was started from a copy that was ${formatAge(copyAgeMs)} old when ${nameOfNode(view, fromNodeId)} was lost or the move began. Later changes on that node are missing too.`,
    isLeft && fromNodeId
      ? ` Skep does not delete your own directories, so old files may remain on ${nameOfNode(view, fromNodeId)}.`
      : '',
  ].join('')
  const waiting = (place?.slots ?? []).filter((slot) => isStarting(view, slot))
  if (waiting.length === 0) return { State: 'done', To, Phase: '', Message: arrived }
  const Message = `${arrived} Not running yet: ${formatNames(waiting)}.`
  if (waiting.every((slot) => hasVolumeElsewhere(view, slot, toNodeId)))
    return { State: 'done', To, Phase: '', Message }
  return { State: 'starting', To, Phase: `starting ${formatNames(waiting)}`, Message }
}

/** Such a slot cannot start until the user brings its volumes together. */
function hasVolumeElsewhere(view: View, slot: string, nodeId: NodeId): boolean {
  const service = view.named('service', serviceOfSlot(slot))
  return (service?.spec.task.container.mounts ?? [])
    .flatMap(({ source = '' }) => view.get('volume', source)?.places ?? [])
    .some((place) => place.nodeId !== nodeId && place.slots.includes(slot))
}

function isStarting(view: View, slot: string): boolean {
  const service = view.named('service', serviceOfSlot(slot))
  const tasks = service === undefined ? [] : view.tasksOfService(service.id)
  const wanted = tasks.filter((task) => slotName(task) === slot && isWanted(task))
  return service?.job === undefined && wanted.length > 0 && !wanted.some(isUp)
}
