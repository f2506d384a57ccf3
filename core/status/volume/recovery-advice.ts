// Lists the ways to recover lost data, starting with the one that loses the least.

import type { NodeId } from '../../base/id.ts'
import { shellWord } from '../../base/shell-word.ts'
import { nodeName } from '../../object/node.ts'
import type { View } from '../../store/view.ts'
import { dataOn, newerHolder, predatesRestore } from '../../store/volume-data.ts'
import {
  completeCopies,
  groupOn,
  isNodeLost,
  nameOfNode,
  usableCopies,
} from '../../store/volume-groups.ts'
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
  const data = dataOn(view, nodeId, name)
  const { copy, backupAge } = sourcesOf(view, volume)
  const newer = newerHolder(view, volume)
  const repair =
    data?.loss === 'replaced'
      ? `put the original directory back on ${node}, or unmount a disk that hides it`
      : `mount or repair the disk on ${node}, or put the original directory back`
  const choices = [
    newer === undefined
      ? `If you can, ${repair}. Nothing is lost, and the tasks start automatically.`
      : `${nodeName(newer)} has the newer data. To use it, run "agent volume mv --force ${word} ${shellWord(nodeName(newer))}".`,
  ]
  if (copy !== undefined && copy.nodeId !== newer?.id) {
    const wait = isNodeLost(view, copy.nodeId) ? ` when ${copy.node} is up again` : ''
    choices.push(
      `Otherwise, start from the copy on ${copy.node}, which ${copy.state}, WITHOUT THE CHANGES since then, by running "agent volume mv --force ${word} ${shellWord(copy.node)}"${wait}.`,
    )
  }
  const restore = `WITHOUT THE CHANGES since then, by running "agent volume restore --node ${shellWord(node)} ${word}".`
  choices.push(
    backupAge === undefined
      ? `If "agent volume backups ${word}" lists a backup, you can restore it, ${restore}`
      : `You can also restore the backup, which is ${backupAge} old, ${restore}`,
  )
  // A released agent reports no data, and does not know the command that accepts files.
  choices.push(
    data?.loss === undefined
      ? `If the data is permanently lost, you can start the task WITHOUT THE EXISTING DATA by running "agent volume rm -f --node ${nodeId} ${word}".`
      : `If you replaced the files on purpose, or if the data is permanently lost, you can continue with what is there now, WITHOUT THE EXISTING DATA, by running "agent volume accept --node ${shellWord(node)} ${word}". Copies and backups are kept.`,
  )
  return choices.join(' ')
}

/** Returns sentences with the ages of the volume's copy and backup, for a node that is lost. */
export function sourceAges(view: View, volume: LostVolume): readonly string[] {
  const { copy, backupAge } = sourcesOf(view, volume)
  return [
    ...(copy === undefined ? [] : [`The copy of ${volume.name} on ${copy.node} ${copy.state}.`]),
    ...(backupAge === undefined
      ? []
      : [`The latest backup of ${volume.name} is ${backupAge} old.`]),
  ]
}

function sourcesOf(
  view: View,
  { nodeId, name, nowMs }: LostVolume,
): {
  readonly copy:
    | { readonly nodeId: NodeId; readonly node: string; readonly state: string }
    | undefined
  readonly backupAge: string | undefined
} {
  const group = groupOn(view, nodeId, [name])
  const copy = group && [...usableCopies(view, group), ...completeCopies(view, group)][0]
  const backupAtMs = group?.backups.find((each) => each.name === name)?.backup?.succeededAtMs
  const caveat = predatesRestore(view, { primaryId: nodeId, names: [name] }, copy?.nodeId)
    ? ' and predates a restore or replacement of the data'
    : ''
  return {
    copy: copy && {
      nodeId: copy.nodeId,
      node: nameOfNode(view, copy.nodeId),
      state: `is ${formatAge(nowMs - (copy.cutAtMs ?? 0))} old${caveat}`,
    },
    backupAge: backupAtMs === undefined ? undefined : formatAge(nowMs - backupAtMs),
  }
}
