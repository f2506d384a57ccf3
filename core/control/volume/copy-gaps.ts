// A forced move may start from a copy that lacks some volumes, because they joined the group after
// its last round. Such a volume stays behind, so that its data can still be recovered. It starts empty
// only if a task needs it and nothing but the lost primary has it, which later sets its data aside.

import type { Random } from '../../base/random.ts'
import { shellWord } from '../../base/shell-word.ts'
import { cutOf } from '../../object/volume/volume-copy.ts'
import type { StorageCommand, VolumeGroup } from '../../object/volume/volume-group.ts'
import { judgeBackup } from '../../schedule/usable-backup.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import { rankCopies } from '../../store/volume-copies.ts'
import { dataOn, isVolumeLost } from '../../store/volume-data.ts'
import { nameOfNode } from '../../store/volume-groups.ts'
import { keepCopies } from './copies.ts'
import { splitGroup } from './members.ts'
import { usesOfGroup, type VolumeUse } from './volume-uses.ts'

interface MoveRequest {
  readonly command: Extract<StorageCommand, { readonly type: 'volume.move' }>
  readonly uses: readonly VolumeUse[]
  readonly random: Random
}

interface CoveredGroup {
  /** The stored group without the volumes that stay behind. */
  readonly group: VolumeGroup
  readonly emptyNames: readonly string[]
  readonly notices: readonly string[]
}

export function coverGaps(
  draft: Draft,
  group: VolumeGroup,
  { command, uses, random }: MoveRequest,
): CoveredGroup {
  const copy = group.copies.find(({ nodeId }) => nodeId === command.toNodeId)
  const gaps = group.names.filter((name) => copy && cutOf(copy, name) === undefined)
  const isSwitching = group.move !== undefined && group.move.phase !== 'copying'
  const isLost = isVolumeLost(draft, group.primaryId, command.name)
  if (!command.isForced || !isLost || isSwitching || gaps.includes(command.name))
    return { group, emptyNames: [], notices: [] }
  const [from, to] = [nameOfNode(draft, group.primaryId), nameOfNode(draft, command.toNodeId)]
  const used = usesOfGroup(uses, group).flatMap(({ names }) => names)
  const emptyNames: string[] = []
  const notices = gaps.map((name) => {
    const lack = `The copy on ${to} does not include ${name}`
    if (!used.includes(name)) return `${lack}, which no service mounts. It stays on ${from}.`
    const remedy = remedyFor(draft, group, { name, to })
    if (remedy !== undefined) return `${lack}, so its tasks wait until you ${remedy}.`
    emptyNames.push(name)
    return `${lack}, which has no other copy or backup and STARTS EMPTY. If ${from} returns with its files, Skep sets them aside.`
  })
  const names = gaps.filter((name) => !emptyNames.includes(name))
  if (names.length === 0) return { group, emptyNames, notices }
  const { part, rest } = splitGroup(draft, group, { names, random })
  // The destination has reserved these volumes for a copy, which would prevent a restore there.
  draft.put<VolumeGroup>(keepCopies(part, ({ nodeId }) => nodeId !== command.toNodeId))
  return { group: rest, emptyNames, notices }
}

function remedyFor(
  view: View,
  group: VolumeGroup,
  { name, to }: { readonly name: string; readonly to: string },
): string | undefined {
  const [word, node] = [shellWord(name), shellWord(to)]
  const move = `run "agent volume mv ${word} ${node}"`
  if (!isVolumeLost(view, group.primaryId, name)) return move
  const [copy] = rankCopies(view, group, [name])
  if (copy !== undefined) {
    const holder = shellWord(nameOfNode(view, copy.nodeId))
    return `run "agent volume mv --force ${word} ${holder}", and then ${move}`
  }
  if (judgeBackup(view, { name, nodeId: group.primaryId }).type === 'empty') return undefined
  // Even a backup at an earlier target is better than an empty volume.
  const hasBackup =
    dataOn(view, group.primaryId, name)?.hasBackups === true ||
    group.backups.some((each) => each.name === name && each.backup?.succeededAtMs !== undefined)
  return hasBackup ? `run "agent volume restore --node ${node} ${word}"` : undefined
}
