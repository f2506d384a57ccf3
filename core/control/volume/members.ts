// Changes the members of volume groups. Each volume takes its copies, backups and identity along, so
// no change discards a usable copy. Every change raises the epoch, which ends the rounds of the old
// members. A node may learn of it months later, and then finds its records through `relatedIds`.

import { defined } from '../../base/defined.ts'
import { equal } from '../../base/equal.ts'
import { makeId, type NodeId, type VolumeGroupId } from '../../base/id.ts'
import type { Random } from '../../base/random.ts'
import { supports } from '../../object/agent-capability.ts'
import { cutOf, partOf, withCuts } from '../../object/volume/volume-copy.ts'
import type { VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { Draft } from '../../store/draft.ts'
import { allManagersSupport } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import { isPrimaryLost } from '../../store/volume-data.ts'
import { groupOn, holdersOf } from '../../store/volume-groups.ts'
import { abandonMove } from './moves.ts'
import { linkedNames, type VolumeUse } from './volume-uses.ts'

/** A node that has missed more changes than this takes its copy for other data, and leaves it alone. */
const relatedIdsMax = 100

/** Stores and returns the group of these volumes, which includes all volumes that are linked to them. */
export function formGroup(
  draft: Draft,
  members: Pick<VolumeGroup, 'primaryId' | 'names'>,
  { uses, random }: { readonly uses: readonly VolumeUse[]; readonly random: Random },
): VolumeGroup {
  const { primaryId } = members
  const linked = linkedNames(uses, members)
  const groups = unique(linked.flatMap((name) => groupOn(draft, primaryId, [name]) ?? []))
  const names = unique([...linked, ...groups.flatMap((each) => each.names)]).sort()
  if (names.length > linked.length) return formGroup(draft, { primaryId, names }, { uses, random })
  const [group, ...others] = groups.sort((a, b) => a.createdAtMs - b.createdAtMs)
  if (group === undefined) {
    const id = makeId<VolumeGroupId>(random)
    return draft.put<VolumeGroup>({
      kind: 'volume-group',
      id,
      names,
      primaryId,
      epoch: 1,
      copies: [],
      backups: [],
      setAside: [],
    })
  }
  // The copies are all that is left of a lost primary, so they stay valid until it returns.
  if (groups.some((each) => isPrimaryLost(draft, each)))
    return groupOn(draft, primaryId, members.names) ?? group
  return equal(names, group.names) ? group : extendGroup(draft, group, { names, others })
}

/** Gives the group more volumes, which include those of the other groups. */
function extendGroup(
  draft: Draft,
  group: VolumeGroup,
  { names, others }: { readonly names: readonly string[]; readonly others: readonly VolumeGroup[] },
): VolumeGroup {
  const error = 'a service has started to use these volumes together with other volumes'
  const absorbed = others.filter((each) => canRegroup(draft, holdersOf(each)))
  const retired = others.filter((each) => !absorbed.includes(each))
  for (const { id } of absorbed) draft.remove('volume-group', id)
  for (const other of retired) retireGroup(draft, other, error)
  const [all, kept] = [
    [group, ...others],
    [group, ...absorbed],
  ]
  // A node that must delete the copy of a retired group starts afresh later.
  const busy = retired.flatMap(holdersOf)
  const copyIds = unique(kept.flatMap(({ copies }) => copies.map(({ nodeId }) => nodeId))).filter(
    (id) => !busy.includes(id),
  )
  const { lease, ...rest } = abandonMove(draft, group, { error })
  return draft.put<VolumeGroup>({
    ...rest,
    names,
    // A flush counts only in the next epoch, and none of these groups has completed its move.
    epoch: Math.max(...kept.map(({ epoch }) => epoch)) + 2,
    copies: copyIds.map((nodeId) => mergedCopy(draft, nodeId, { names, groups: kept })),
    dropIds: unique(kept.flatMap(holdersOf)).filter((id) => !copyIds.includes(id)),
    aheadIds: unique(kept.flatMap(({ aheadIds = [] }) => aheadIds)),
    setAside: kept.flatMap(({ setAside }) => setAside),
    identities: all.flatMap(({ identities = [] }) => identities),
    backups: all.flatMap(({ backups }) => backups),
    endedBackups: all.flatMap(({ endedBackups = [] }) => endedBackups),
    ...defined({
      lastMove: [rest, ...absorbed]
        .flatMap(({ lastMove }) => lastMove ?? [])
        .sort((a, b) => b.atMs - a.atMs)[0],
      wanted: all.find(({ wanted }) => wanted)?.wanted,
      lease: others.every((each) => each.lease === lease) ? lease : undefined,
    }),
    ...(absorbed.length > 0 && { relatedIds: relatedIdsOf(kept) }),
  })
}

function mergedCopy(
  view: View,
  nodeId: NodeId,
  { names, groups }: { readonly names: readonly string[]; readonly groups: readonly VolumeGroup[] },
): VolumeCopy {
  if (!canRegroup(view, [nodeId])) return { nodeId }
  return withCuts({ nodeId }, names, (name) => {
    const group = groups.find((each) => each.names.includes(name))
    const copy = group?.copies.find((each) => each.nodeId === nodeId)
    return copy && cutOf(copy, name)
  })
}

/** Stores a new group with some of the volumes, and the old group with the rest. Returns both. */
export function splitGroup(
  draft: Draft,
  group: VolumeGroup,
  { names, random }: { readonly names: readonly string[]; readonly random: Random },
): { readonly part: VolumeGroup; readonly rest: VolumeGroup } {
  const error = `${names.join(' and ')} can no longer move with the other volumes`
  const id = makeId<VolumeGroupId>(random)
  const { epoch } = group
  const relatedIds = relatedIdsOf([group])
  const next = { ...abandonMove(draft, group, { error }), epoch: epoch + 2, relatedIds }
  const { lastMove: _reported, ...part } = partOf(next, names)
  const others = group.names.filter((name) => !names.includes(name))
  return {
    part: draft.put<VolumeGroup>({ ...part, id, setAside: [] }),
    rest: draft.put<VolumeGroup>(partOf(next, others)),
  }
}

/** Returns a group with only this volume, or the whole group if an older agent prevents a split. */
export function isolateVolume(
  draft: Draft,
  group: VolumeGroup,
  { name, random }: { readonly name: string; readonly random: Random },
): VolumeGroup {
  if (group.isRetired || group.names.length === 1 || !canSplit(draft, group)) return group
  return splitGroup(draft, group, { names: [name], random }).part
}

export function canSplit(view: View, group: VolumeGroup): boolean {
  return canRegroup(view, [group.primaryId, ...holdersOf(group)])
}

/** An agent before 0.4.0 overwrites a copy whose group has grown, and disowns one whose group has another ID. */
function canRegroup(view: View, nodeIds: readonly NodeId[]): boolean {
  const nodes = nodeIds.flatMap((id) => view.get('node', id) ?? [])
  return (
    allManagersSupport(view, 'volume-regrouping') &&
    nodes.every((node) => supports(node, 'volume-regrouping'))
  )
}

/** Ends the group's work. The group remains until its nodes have deleted their copies. */
export function retireGroup(draft: Draft, group: VolumeGroup, error: string): void {
  const { wanted: _wanted, ...rest } = abandonMove(draft, group, { error })
  draft.put<VolumeGroup>({
    ...rest,
    isRetired: true,
    copies: [],
    dropIds: holdersOf(group),
    backups: [],
  })
}

function relatedIdsOf(groups: readonly VolumeGroup[]): readonly VolumeGroupId[] {
  return unique(groups.flatMap(({ id, relatedIds = [] }) => [...relatedIds, id])).slice(
    -relatedIdsMax,
  )
}

function unique<T>(items: readonly T[]): T[] {
  return [...new Set(items)]
}
