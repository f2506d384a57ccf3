// Implements the commands that create and remove access keys.

import { CodedError } from '../../base/error.ts'
import { type CredentialId, makeId } from '../../base/id.ts'
import { limits } from '../../base/limits.ts'
import { dayMs } from '../../base/time.ts'
import { trackVolumes } from '../../control/volume/volumes.ts'
import type { AccessCommand, AccessKey } from '../../object/access/access-key.ts'
import { isDnsName } from '../../object/meta.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'
import type { CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { durationDaysMax, removeCredential } from '../join-token.ts'
import { formatGrants, isHostAccess } from './grants.ts'
import { openStack, putStack } from './stack.ts'

/** Every connection with a key searches all keys. */
export const keysMax = 200

/** Returns the keys that have not been removed, sorted by name. */
export function listedKeys(view: View): readonly AccessKey[] {
  const keys = view.all('credential').filter((each) => each.type === 'key')
  return keys
    .filter(({ ended }) => ended !== 'removed')
    .sort((one, other) => (one.name < other.name ? -1 : 1))
}

export function createKey(
  draft: Draft,
  command: Extract<AccessCommand, { type: 'key.create' }>,
  { random }: CommandContext,
): CommandAnswer {
  const { name, rights, secretHash, lifetimeMs } = command
  validateKey(name, lifetimeMs)
  const keys = listedKeys(draft)
  if (keys.some((key) => key.name === name)) {
    const text = `access key ${name} already exists: choose another name, or remove it with "agent key rm ${name}"`
    throw new CodedError('already-exists', text)
  }
  if (keys.length >= keysMax) {
    const text = `the cluster already has ${keysMax} access keys, which is the limit: remove some with "agent key rm NAME"`
    throw new CodedError('resource-exhausted', text)
  }
  const stack = rights.role === 'deploy' ? openStack(draft, rights.stack) : undefined
  const risky = stack?.grants.filter(isHostAccess) ?? []
  if (risky.length > 0 && command.isHostAccessAllowed !== true) {
    const text = `stack ${stack?.name} may use ${formatGrants(risky)}, so a client with this key may be able to take control of its nodes: pass --allow-host-access to accept this risk, or deploy the stack without that access, for example with a config instead of a mounted file, and remove the grant with "agent stack allow --rm"`
    throw new CodedError('failed-precondition', text)
  }
  // Existing volumes are adopted only while the state level is low, and a key raises the level.
  trackVolumes(draft)
  const { id } = draft.put<AccessKey>({
    kind: 'credential',
    type: 'key',
    id: makeId<CredentialId>(random),
    name,
    rights,
    secretHash,
    ...(lifetimeMs === undefined ? {} : { expiresAtMs: draft.nowMs + lifetimeMs }),
  })
  if (stack !== undefined) putStack(draft, stack)
  return { id, warnings: [] }
}

function validateKey(name: string, lifetimeMs: number | undefined): void {
  if (!isDnsName(name) || name.length > limits.nameCharactersMax) {
    const text = `invalid key name ${JSON.stringify(name.slice(0, 80))}: use at most ${limits.nameCharactersMax} letters, digits, "-" and "_", and begin and end with a letter or digit`
    throw new CodedError('invalid-argument', text)
  }
  if (lifetimeMs === undefined || (lifetimeMs >= 1_000 && lifetimeMs <= durationDaysMax * dayMs))
    return
  const text = `invalid --expires ${lifetimeMs / 1_000}s: specify a duration from 1s to ${durationDaysMax}d, or omit the flag for no limit`
  throw new CodedError('invalid-argument', text)
}

/** Removes a key. Its stack keeps its grants. Throws `not-found`. */
export function removeKey(
  draft: Draft,
  { id }: Extract<AccessCommand, { type: 'key.remove' }>,
): CommandAnswer {
  const key = listedKeys(draft).find((each) => each.id === id)
  if (key === undefined) throw new CodedError('not-found', `access key ${id} not found`)
  removeCredential(draft, key)
  return { id, warnings: [] }
}
