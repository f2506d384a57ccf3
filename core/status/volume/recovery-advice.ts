// Lists the ways to recover lost data, starting with the one that loses the least.

import type { NodeId } from '../../base/id.ts'
import { shellWord } from '../../base/shell-word.ts'
import { minuteMs } from '../../base/time.ts'
import { nodeName } from '../../object/node.ts'
import { judgeBackup } from '../../schedule/usable-backup.ts'
import type { View } from '../../store/view.ts'
import { beforeRestoreText, rankCopies } from '../../store/volume-copies.ts'
import { dataOn, newerHolder } from '../../store/volume-data.ts'
import { groupOn, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import { formatChoices } from '../choices.ts'
import { formatAge } from '../wording.ts'

interface LostVolume {
  readonly nodeId: NodeId
  readonly name: string
  readonly nowMs: number
}

/** Returns the advice for data that a reachable node does not find. */
export function recoveryAdvice(view: View, volume: LostVolume): string {
  const { nodeId, name } = volume
  const [node, word] = [nameOfNode(view, nodeId), shellWord(name)]
  const { loss, hasOtherFiles } = dataOn(view, nodeId, name) ?? {}
  const newer = newerHolder(view, volume)
  const accept = `"agent volume accept --node ${shellWord(node)} ${word}"`
  const repair =
    loss === 'replaced'
      ? `If the files are wrong, put the original directory back on ${node}, or unmount a disk that hides it.`
      : `If you can, mount or repair the disk on ${node}, or put the original directory back.`
  const first =
    newer === undefined
      ? `${repair} The tasks then start automatically.`
      : `${nodeName(newer)} has the newer data. To use it, run "agent volume mv --force ${word} ${shellWord(nodeName(newer))}".`
  const older = olderStates(view, volume, newer?.id)
  if (newer === undefined && (loss === 'replaced' || (loss === 'unmounted' && hasOtherFiles))) {
    const moved = `If you moved the data to this place yourself, as with rsync, run ${accept}. This deletes nothing.`
    return formatChoices([first, moved, ...older])
  }
  // A released agent reports no data, and does not know the command that accepts files.
  const last =
    loss === undefined
      ? `If the data is permanently lost, start WITHOUT THE EXISTING DATA: "agent volume rm -f --node ${nodeId} ${word}".`
      : loss === 'moved'
        ? `If the newer data is permanently lost, use the files on ${node}, WITHOUT THE CHANGES made elsewhere: ${accept}.`
        : `If the data is permanently lost, start WITHOUT THE EXISTING DATA: ${accept}.`
  return formatChoices([first, ...older, last])
}

/** Returns the choices of the copy and of the backup, starting with the newer state. */
function olderStates(
  view: View,
  volume: LostVolume,
  offeredId: NodeId | undefined,
): readonly string[] {
  const { copy, backupAgeMs } = sourcesOf(view, volume)
  const word = shellWord(volume.name)
  const restore = `WITHOUT THE CHANGES since then: "agent volume restore --node ${shellWord(nameOfNode(view, volume.nodeId))} ${word}".`
  const fromBackup =
    backupAgeMs === undefined
      ? `If the volume has a backup, restore it, ${restore}`
      : `Restore the backup, which is ${formatAge(backupAgeMs)} old, ${restore}`
  if (copy === undefined || copy.nodeId === offeredId) return [fromBackup]
  const start = isNodeLost(view, copy.nodeId) ? `When ${copy.node} is up, start` : 'Start'
  const fromCopy = `${start} from the copy on ${copy.node}, which ${copy.state}, WITHOUT THE CHANGES since then: "agent volume mv --force ${word} ${shellWord(copy.node)}".`
  // An unchanged copy is confirmed only this often, so a slightly newer backup proves nothing.
  const isOutdated = copy.ageMs > (backupAgeMs ?? Infinity) + 15 * minuteMs
  return isOutdated ? [fromBackup, fromCopy] : [fromCopy, fromBackup]
}

/** Returns sentences with the ages of the volume's copy and backup, for a node that is lost. */
export function sourceAges(view: View, volume: LostVolume): readonly string[] {
  const { copy, backupAgeMs } = sourcesOf(view, volume)
  return [
    ...(copy === undefined ? [] : [`The copy of ${volume.name} on ${copy.node} ${copy.state}.`]),
    ...(backupAgeMs === undefined
      ? []
      : [`The latest backup of ${volume.name} is ${formatAge(backupAgeMs)} old.`]),
  ]
}

function sourcesOf(
  view: View,
  { nodeId, name, nowMs }: LostVolume,
): {
  readonly copy:
    | {
        readonly nodeId: NodeId
        readonly node: string
        readonly ageMs: number
        readonly state: string
      }
    | undefined
  readonly backupAgeMs: number | undefined
} {
  const group = groupOn(view, nodeId, [name])
  const ranked = group === undefined ? [] : rankCopies(view, group, [name])
  const copy = ranked.find(({ type, isReady }) => isReady && type === ranked[0]?.type) ?? ranked[0]
  const backupAtMs = judgeBackup(view, { name, nodeId }).atMs
  const caveat = copy?.type === 'before-restore' ? ` and ${beforeRestoreText}` : ''
  return {
    copy: copy && {
      nodeId: copy.nodeId,
      node: nameOfNode(view, copy.nodeId),
      ageMs: nowMs - copy.cutAtMs,
      state: `is ${formatAge(nowMs - copy.cutAtMs)} old${caveat}`,
    },
    backupAgeMs: backupAtMs === undefined ? undefined : nowMs - backupAtMs,
  }
}
