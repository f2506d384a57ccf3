// Warns if a backup target's secret is unusable, or if its creation or removal endangers backups.

import { namespaceLabel } from '../object/name-scope.ts'
import type { Secret } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { StackContent } from '../object/stack-revision.ts'
import { type BackupTarget, locationOf, servedPathOf } from '../object/volume/backup-target.ts'
import { backupPolicyOf, backupTargetLabel } from '../object/volume/storage-labels.ts'
import { checkTarget, targetIn } from './backup-targets.ts'
import { partsOf } from './stack-history.ts'
import type { View } from './view.ts'

export function newTargetWarnings(view: View, secret: Secret): readonly string[] {
  const target = targetIn(secret)
  if (target === undefined) return []
  const { name } = secret.spec
  const { location, password } = target
  const others = otherPasswords(view, secret, target)
  if (others.includes(password)) return []
  if (others.length > 0) {
    return [
      `Secret ${name} has a new RESTIC_PASSWORD for an existing backup target, so backups and restores with it fail unless you have run "restic key passwd" on each repository. Otherwise, put the earlier password back, or choose a new RESTIC_REPOSITORY. Keep the earlier password outside the cluster until a backup has succeeded.`,
    ]
  }
  if (location.type !== 'directory' || location.node !== undefined || view.count('node') < 2)
    return []
  return [
    `The backup target ${name} is a directory on each node, so backups are lost with their node. Unless all nodes mount shared storage there, add SKEP_NODE=HOSTNAME to name the node that stores the backups.`,
  ]
}

/** Warns about the stack's own secrets that no stored revision has. */
export function deployedTargetWarnings(
  view: View,
  stack: string,
  { files }: StackContent,
): readonly string[] {
  const known = new Set(
    partsOf(view, stack).flatMap(({ content }) => content.files.map(({ id }) => id)),
  )
  return files
    .flatMap(({ id }) => (known.has(id) ? [] : (view.get('secret', id) ?? [])))
    .filter(({ spec }) => spec.labels[namespaceLabel] === stack)
    .flatMap((secret) => newTargetWarnings(view, secret))
}

export function removedTargetWarnings(view: View, secret: Secret): readonly string[] {
  const target = targetIn(secret)
  if (target === undefined || otherPasswords(view, secret, target).includes(target.password))
    return []
  return [
    `Secret ${secret.spec.name} had the password of a backup target. Keep your copy of its contents, because the backups there cannot be restored without it.`,
  ]
}

/** Reports whether the secret's target is now used with other passwords only, which may not open it. */
export function hasReplacedPassword(view: View, secret: Secret): boolean {
  const target = targetIn(secret)
  if (target === undefined) return false
  const others = otherPasswords(view, secret, target)
  return others.length > 0 && !others.includes(target.password)
}

/**
 * Returns the passwords that other secrets have for the same location. A stack's secret is compared
 * only within its stack, so that a deploy key cannot test guesses of other passwords.
 */
function otherPasswords(view: View, secret: Secret, target: BackupTarget): readonly string[] {
  const stack = secret.spec.labels[namespaceLabel]
  return view
    .all('secret')
    .filter(({ id, spec }) => id !== secret.id && (!stack || spec.labels[namespaceLabel] === stack))
    .flatMap((other) => targetIn(other) ?? [])
    .filter((other) => placeOf(other) === placeOf(target))
    .map(({ password }) => password)
}

/** A server is the same place, whichever node connects to it. */
function placeOf(target: BackupTarget): string {
  return target.location.type === 'directory' ? locationOf(target, '') : servedPathOf(target)
}

export function unusableTargetWarnings(
  view: View,
  { name, labels }: ServiceSpec,
): readonly string[] {
  const { schedule, targetName } = backupPolicyOf(labels)
  const target = schedule === undefined ? undefined : checkTarget(view, targetName)
  if (target?.type !== 'unusable') return []
  const lead = `Service ${name} cannot be backed up, because ${target.reason}.`
  if (target.cause !== 'secret') return [lead]
  const isKeyPossible = labels[namespaceLabel] && view.named('secret', targetName) === undefined
  const ofFile = isKeyPossible
    ? ` To use a secret of the Compose file, declare it under "secrets", and set ${backupTargetLabel} to secret:NAME.`
    : ''
  return [`${lead} That secret must set RESTIC_REPOSITORY and RESTIC_PASSWORD.${ofFile}`]
}
