// Finds what a restore can take its files from: data that was set aside, and the targets of volumes
// whose service no longer exists.

import { CodedError } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { type BackupTarget, locationOf } from '../object/volume/backup-target.ts'
import { isSetAsideName } from '../object/volume/destruction.ts'
import { repositoryName } from '../object/volume/storage-labels.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { allTargets } from './backup-targets.ts'
import type { View } from './view.ts'
import { type SetAsideVolume, setAsideOn } from './volume-data.ts'
import { nameOfNode } from './volume-groups.ts'

type Kept = Pick<SetAsideVolume, 'name' | 'nodeId' | 'from' | 'isPartial'>

const hintedTargetsMax = 3

/** Returns the set-aside data of this name, preferably on the given node. */
export function findSetAside(
  view: View,
  name: string | undefined,
  nodeId: NodeId | undefined,
): Kept | undefined {
  if (name === undefined || !isSetAsideName(name)) return undefined
  // Before version 0.3.0, a restore left an ordinary volume.
  const from = name.slice(0, name.lastIndexOf('_'))
  const all = [
    ...allSetAside(view).filter((each) => each.name === name),
    ...(view.get('volume', name)?.places ?? []).map((place) => ({
      name,
      from,
      nodeId: place.nodeId,
    })),
  ]
  return all.find((each) => each.nodeId === nodeId) ?? all[0]
}

/** Returns the latest files that a restore has set aside from the volume that is now on the node. */
export function lastRestoreOf(view: View, name: string, nodeId: NodeId): Kept | undefined {
  // Another node may use a separate volume of the same name, as for a global service.
  const separate = (view.get('volume', name)?.places ?? []).filter(
    (place) => place.nodeId !== nodeId && place.slots.length > 0,
  )
  return allSetAside(view)
    .filter(({ from, cause }) => from === name && cause === 'restored')
    .filter((each) => !separate.some((place) => place.nodeId === each.nodeId))
    .sort((a, b) => (a.name < b.name ? 1 : -1))[0]
}

/** Throws `failed-precondition` unless the data is on the node of the volume that is restored. */
export function requireOnNode(
  view: View,
  kept: Kept,
  { name, nodeId }: Pick<Kept, 'name' | 'nodeId'>,
): void {
  if (kept.nodeId === nodeId) return
  const holder = nameOfNode(view, kept.nodeId)
  const remedy =
    view.get('volume', name) === undefined
      ? 'omit --node'
      : `first run "agent volume mv ${shellWord(name)} ${shellWord(holder)}", and then repeat this command`
  const text = `the files are in ${describeVolume(kept.name)} on ${holder}, so they cannot be restored into ${describeVolume(name)} on ${nameOfNode(view, nodeId)}; ${remedy}`
  throw new CodedError('failed-precondition', text)
}

/** Returns the newest secret that leads to the place of the volume's last scheduled backup. */
export function formerTargetOf(view: View, name: string): string | undefined {
  const groups = view.all('volume-group').filter(({ names }) => names.includes(name))
  const holdsBackups = (target: BackupTarget): boolean =>
    groups.some(({ primaryId, backups, endedBackups = [] }) => {
      const location = locationOf(target, primaryId, repositoryName(name, undefined))
      return [...backups, ...endedBackups].some(({ survey }) => survey?.location === location)
    })
  return allTargets(view).find(({ target }) => holdsBackups(target))?.name
}

/** Returns a clause that says how to use another target than the given one. */
export function otherTargetsHint(view: View, searched: string): string {
  const names = allTargets(view).flatMap(({ name }) => (name === searched ? [] : name))
  const examples =
    names.length === 0 ? '' : `, such as ${names.slice(0, hintedTargetsMax).join(' or ')}`
  return `name the secret of another target with --target${examples}`
}

function allSetAside(view: View): readonly SetAsideVolume[] {
  return view.all('node').flatMap(({ id }) => setAsideOn(view, id))
}
