// Looks up backup targets in the cluster state.

import { CodedError, reasonOf } from '../base/error.ts'
import type { NodeId } from '../base/id.ts'
import { supports } from '../object/agent-capability.ts'
import { hasLeft, type Node } from '../object/node.ts'
import { type Secret, versionLabel } from '../object/secret.ts'
import { type BackupTarget, parseTarget, validTarget } from '../object/volume/backup-target.ts'
import type { StateBackup } from '../object/volume/state-backup.ts'
import { isTrusted } from '../spec/constraint.ts'
import { currentSecret } from './hosts.ts'
import type { View } from './view.ts'

/** Returns the target in the secret of this name. Throws `not-found` or `invalid-argument`. */
export function targetOf(view: Pick<View, 'all'>, name: string): BackupTarget {
  const secret = view.all('secret').find(({ spec }) => spec.name === name)
  if (secret === undefined) {
    const text = `the backup target "${name}" does not exist: create it with "agent secret create ${name} FILE", where FILE sets RESTIC_REPOSITORY and RESTIC_PASSWORD`
    throw new CodedError('not-found', text)
  }
  try {
    return parseTarget(secret.spec.data)
  } catch (error) {
    const text = `the secret "${name}" is not a valid backup target: ${reasonOf(error)}`
    throw new CodedError('invalid-argument', text)
  }
}

/**
 * Returns the node that the target's SKEP_NODE names, if it has one. A host name stays with the node that had it
 * first, and never names an untrusted node, because any worker can report it. Throws unless exactly one node has that ID or name, and can serve the target.
 */
export function directoryNodeOf(
  view: Pick<View, 'get' | 'nodesNamed'>,
  { location }: BackupTarget,
): NodeId | undefined {
  if (location.node === undefined) return undefined
  const named = [view.get('node', location.node) ?? [], view.nodesNamed(location.node)].flat()
  // The credentials of a server must not go to a worker that has merely taken the name.
  const isOwnName = ({ spec, backupName = location.node }: Node): boolean =>
    location.type === 'directory' || spec.role === 'manager' || backupName === location.node
  const all = [...new Set(named)].filter(
    (each) =>
      !hasLeft(each) &&
      (each.id === location.node ||
        (each.description?.hostname === location.node && isTrusted(each) && isOwnName(each))),
  )
  // A node that takes the name of another one gets a `backupName` (core/command/node.ts).
  const [node, ...others] =
    [
      all.filter(({ id }) => id === location.node),
      all.filter(({ backupName }) => backupName === undefined),
      all.filter(({ spec }) => spec.role === 'manager'),
    ].find(({ length }) => length === 1) ?? all
  if (node !== undefined && others.length === 0) {
    if (location.type === 'directory' || supports(node, 'served-stores')) return node.id
    const text = `the backup target has SKEP_NODE=${location.node}, but that node's agent can serve only directories: run "agent upgrade"`
    throw new CodedError('failed-precondition', text)
  }
  const isClaimed = named.some(
    (each) => !hasLeft(each) && each.description?.hostname === location.node,
  )
  const problem = node === undefined ? 'no node' : 'more than one node'
  const text =
    node === undefined && isClaimed
      ? `the backup target has SKEP_NODE=${location.node}, but the node of that name is not trusted or had another name: write a node's ID instead`
      : `the backup target has SKEP_NODE=${location.node}, but ${problem} has that name: see "agent node ls"`
  throw new CodedError('not-found', text)
}

export interface UsableTarget extends Pick<BackupTarget, 'location'> {
  readonly type: 'usable'
  readonly secret: Secret
  /** The node that SKEP_NODE names. */
  readonly nodeId: NodeId | undefined
}

export interface UnusableTarget {
  readonly type: 'unusable'
  readonly cause: 'secret' | 'node'
  /** A clause that follows the word "because". */
  readonly reason: string
}

/** Finds out whether a job could open the target, as far as the cluster state can tell. */
export function checkTarget(view: View, name: string): UsableTarget | UnusableTarget {
  const secret = view.named('secret', name)
  if (secret === undefined)
    return { type: 'unusable', cause: 'secret', reason: `the secret ${name} does not exist` }
  let target: BackupTarget | undefined
  try {
    target = parseTarget(secret.spec.data)
    return {
      type: 'usable',
      secret,
      location: target.location,
      nodeId: directoryNodeOf(view, target),
    }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (target !== undefined) return { type: 'unusable', cause: 'node', reason: error.message }
    const reason = `the secret ${name} is not a valid backup target: ${error.message}`
    return { type: 'unusable', cause: 'secret', reason }
  }
}

/** Returns the name that all versions of the secret share, which is the name in a stack's file. */
export function familyNameOf(view: View, name: string): string {
  return view.named('secret', name)?.spec.labels[versionLabel] || name
}

/** Returns the version that a stack has deployed in the place of the secret, if that version is newer. */
export function newerVersionOf(view: View, name: string): Secret | undefined {
  const latest = currentSecret(view, familyNameOf(view, name))
  const createdAtMs = view.named('secret', name)?.createdAtMs ?? Infinity
  return latest !== undefined && latest.createdAtMs > createdAtMs ? latest : undefined
}

/**
 * Returns the version that a schedule has missed because a released leader has deployed it. Such a
 * leader keeps deploy keys from adding versions only while the schedule names the first version.
 */
export function missedVersionOf(
  view: View,
  { targetName, sinceMs }: StateBackup,
): string | undefined {
  const newer = newerVersionOf(view, targetName)
  const isTrusted = newer?.spec.labels[versionLabel] === targetName && newer.createdAtMs > sinceMs
  return isTrusted && checkTarget(view, newer.spec.name).type === 'usable'
    ? newer.spec.name
    : undefined
}

/** Returns the secrets that are valid targets, starting with the newest. */
export function allTargets(
  view: View,
): readonly { readonly name: string; readonly target: BackupTarget }[] {
  const secrets = view.all('secret').toSorted((a, b) => b.createdAtMs - a.createdAtMs)
  return secrets.flatMap((secret) => {
    const target = targetIn(secret)
    return target === undefined ? [] : { name: secret.spec.name, target }
  })
}

export function targetIn({ spec: { data } }: Secret): BackupTarget | undefined {
  return validTarget(data)
}
