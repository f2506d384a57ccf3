// Finds the data that exists on only one node. A drain, `leave`, `node rm` and a prune all warn with
// this list.

import type { NodeId } from '../../base/id.ts'
import { hasLeft, type Node, nodeName } from '../../object/node.ts'
import { describeVolume } from '../../object/volume/volume.ts'
import { judgeBackup, targetNamesOf } from '../../schedule/usable-backup.ts'
import { successorOf } from '../../schedule/volumes.ts'
import { allTargets } from '../../store/backup-targets.ts'
import type { View } from '../../store/view.ts'
import { isCurrent, rankCopies, readyCopies } from '../../store/volume-copies.ts'
import { dataOn, isVolumeLost, setAsideOn } from '../../store/volume-data.ts'
import { groupOn, isNodeLost } from '../../store/volume-groups.ts'
import { formatNames } from '../wording.ts'

export type SoleData =
  /** For a `backed-up` volume, only the changes since its latest backup exist nowhere else. */
  | { readonly type: 'volume' | 'backed-up' | 'last-copy' | 'set-aside'; readonly name: string }
  | SoleBackups

interface SoleBackups {
  readonly type: 'backups'
  /** The path of the target's directory. */
  readonly name: string
  /** The volumes that are known to use the target, and `stateSubject`. */
  readonly subjects: readonly string[]
  /** True if the target names no node, so that every node may have mounted the same directory. */
  readonly mayBeShared: boolean
}

const stateSubject = 'the cluster state'
/** A sentence only counts any further names. */
const namesMax = 20

export function soleDataOn(view: View, node: Node): readonly SoleData[] {
  const backups = backupsOn(view, node)
  const aside = setAsideOn(view, node.id).map(({ name }) => name)
  const hasBackupElsewhere = (name: string): boolean => {
    const verdict = judgeBackup(view, { name, nodeId: node.id })
    return verdict.type === 'usable' && verdict.holderId !== node.id
  }
  return [
    ...uncopiedVolumes(view, node)
      .filter((name) => !aside.includes(name))
      .map((name): SoleData => ({ type: hasBackupElsewhere(name) ? 'backed-up' : 'volume', name })),
    ...lastCopies(view, node).map((name): SoleData => ({ type: 'last-copy', name })),
    ...aside.map((name): SoleData => ({ type: 'set-aside', name })),
    ...backups,
  ]
}

/** Returns one sentence for each kind of data. */
export function describeSoleData(node: Node, all: readonly SoleData[]): readonly string[] {
  const only = `Only ${nodeName(node)} has`
  const sentence = (
    type: SoleData['type'],
    format: (names: string) => string,
  ): readonly string[] => {
    const names = all.filter((each) => each.type === type).map(({ name }) => describeVolume(name))
    return names.length === 0 ? [] : [format(formatNames(names.sort(), namesMax))]
  }
  const describeBackups = ({ name, subjects, mayBeShared }: SoleBackups): string => {
    const of = subjects.length === 0 ? '' : ` of ${formatNames(subjects, namesMax)}`
    return `${only} the backups${of} in ${name}${mayBeShared ? ', unless that directory is on shared storage' : ''}.`
  }
  return [
    ...sentence('volume', (names) => `${only} ${names}.`),
    ...sentence('backed-up', (names) => `${only} the changes to ${names} since the latest backup.`),
    ...sentence(
      'last-copy',
      (names) => `${only} a usable copy of ${names}, whose primary is unavailable.`,
    ),
    ...sentence('set-aside', (names) => `${only} the data that was set aside in ${names}.`),
    ...all.filter((each) => each.type === 'backups').map(describeBackups),
  ]
}

/** Returns the warnings for a node that leaves the cluster or is removed. */
export function departureWarnings(view: View, node: Node): readonly string[] {
  const all = soleDataOn(view, node)
  if (all.length === 0) return []
  return [
    ...describeSoleData(node, all),
    `The cluster can no longer use this data, but no files were deleted. Keep the disk of ${nodeName(node)} until you have copied them, or join the machine again.`,
  ]
}

function uncopiedVolumes(view: View, { id }: Node): readonly string[] {
  return view.all('volume').flatMap((volume) => {
    const { name, places } = volume
    const place = places.find(({ nodeId, isMade }) => nodeId === id && isMade)
    if (place === undefined || successorOf(view, volume, place) !== undefined) return []
    const { loss } = dataOn(view, id, name) ?? {}
    if (loss === 'missing' || loss === 'moved') return []
    const group = groupOn(view, id, [name])
    const copies = group === undefined ? [] : rankCopies(view, group, [name]).filter(isCurrent)
    return copies.some(({ nodeId }) => !isNodeLost(view, nodeId)) ? [] : name
  })
}

function lastCopies(view: View, { id }: Node): readonly string[] {
  return view
    .all('volume-group')
    .flatMap((group) =>
      group.names.filter(
        (name) =>
          rankCopies(view, group, [name]).some(({ nodeId }) => nodeId === id) &&
          readyCopies(view, group, [name]).every(({ nodeId }) => nodeId === id) &&
          isVolumeLost(view, group.primaryId, name),
      ),
    )
}

/** A target that names the node counts even without users, because its old backups remain. */
function backupsOn(view: View, node: Node): readonly SoleBackups[] {
  const users = targetUsers(view, node)
  const byPath = new Map<string, SoleBackups>()
  for (const { name, target } of allTargets(view)) {
    const { location } = target
    if (location.type !== 'directory') continue
    const mayBeShared = location.node === undefined
    const own = users.filter((each) => each.targetName === name && (each.isLocal || !mayBeShared))
    const isHere = location.node === undefined ? own.length > 0 : isNamed(view, node, location.node)
    if (!isHere) continue
    const { subjects: before = [] } = byPath.get(location.path) ?? {}
    const subjects = [...new Set([...before, ...own.map(({ subject }) => subject)])].sort()
    byPath.set(location.path, { type: 'backups', name: location.path, subjects, mayBeShared })
  }
  return [...byPath.values()]
}

interface TargetUser {
  readonly subject: string
  readonly targetName: string
  /** True if the node itself has written backups of the subject. */
  readonly isLocal: boolean
}

function targetUsers(view: View, { id, spec }: Node): readonly TargetUser[] {
  const usersOf = (name: string, nodeId: NodeId, isLocal: boolean): readonly TargetUser[] =>
    targetNamesOf(view, { name, nodeId }).map((targetName) => ({
      subject: name,
      targetName,
      isLocal,
    }))
  const scheduled = view
    .all('volume-group')
    .flatMap(({ backups, primaryId, lastMove }) =>
      backups.flatMap(({ name }) =>
        usersOf(name, primaryId, primaryId === id || lastMove?.fromNodeId === id),
      ),
    )
  const manual = view
    .all('node')
    .flatMap((node) =>
      (node.data ?? [])
        .filter(
          ({ name, hasBackups }) => hasBackups && !scheduled.some((each) => each.subject === name),
        )
        .flatMap(({ name }) => usersOf(name, node.id, node.id === id)),
    )
  const { targetName, survey } = view.cluster()?.stateBackup ?? {}
  const isLocal = spec.role === 'manager' || survey?.location.startsWith(`${id}:`) === true
  const state = targetName === undefined ? [] : [{ subject: stateSubject, targetName, isLocal }]
  return [...scheduled, ...manual, ...state]
}

/** The host name of a node that has left belongs to the node as which its machine has rejoined. */
function isNamed(view: View, node: Node, word: string): boolean {
  const hasName = ({ id, description }: Node): boolean => [id, description?.hostname].includes(word)
  const hasSuccessor =
    hasLeft(node) && view.all('node').some((each) => hasName(each) && !hasLeft(each))
  return hasName(node) && !hasSuccessor
}
