// Whether a copy is complete is a fact of each volume. These functions carry that fact from one set
// of volumes to another, so that it outlasts every change to a group's members.

import type { VolumeCopy, VolumeGroup } from './volume-group.ts'

/** Returns the time of the state that the copy holds of one of its group's volumes, if it holds one. */
export function cutOf({ cuts, cutAtMs }: VolumeCopy, name: string): number | undefined {
  return cuts?.find((each) => each.name === name)?.cutAtMs ?? cutAtMs
}

/** Returns the names of which the copy holds a complete state. */
export function copiedNames(copy: VolumeCopy, names: readonly string[]): readonly string[] {
  return names.filter((name) => cutOf(copy, name) !== undefined)
}

/** Returns the copy for a group with these names. `find` returns the time of each volume's state. */
export function withCuts(
  { cutAtMs: _all, cuts: _each, ...copy }: VolumeCopy,
  names: readonly string[],
  find: (name: string) => number | undefined,
): VolumeCopy {
  const cuts = names.flatMap((name) => {
    const cutAtMs = find(name)
    return cutAtMs === undefined ? [] : [{ name, cutAtMs }]
  })
  if (cuts.length === 0) return copy
  if (cuts.length < names.length) return { ...copy, cuts }
  const cutAtMs = Math.min(...cuts.map((each) => each.cutAtMs))
  const isOneRound = cuts.every((each) => each.cutAtMs === cutAtMs)
  return isOneRound ? { ...copy, cutAtMs } : { ...copy, cutAtMs, cuts }
}

/** Returns the group as it would be with only some of its volumes. */
export function partOf(group: VolumeGroup, names: readonly string[]): VolumeGroup {
  const { copies, backups, endedBackups, identities } = group
  const isIncluded = ({ name }: { readonly name: string }): boolean => names.includes(name)
  return {
    ...group,
    names,
    copies: copies.map((copy) => withCuts(copy, names, (name) => cutOf(copy, name))),
    backups: backups.filter(isIncluded),
    ...(endedBackups && { endedBackups: endedBackups.filter(isIncluded) }),
    ...(identities && { identities: identities.filter(isIncluded) }),
  }
}
