// Implements the commands for named join tokens, and counts their uses. A use is counted in the log
// entry that creates the node, so concurrent joins cannot exceed the limit.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { type CredentialId, makeId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import { dayMs, minuteMs } from '../base/time.ts'
import { trackVolumes } from '../control/volume/volumes.ts'
import {
  asToken,
  type Credential,
  type JoinTokenCommand,
  type JoinTokenSpec,
  type NamedToken,
  openRejection,
  stateOfToken,
} from '../object/access/credential.ts'
import { isDnsName } from '../object/meta.ts'
import type { Node } from '../object/node.ts'
import { labelWarnings } from '../spec/ignored-labels.ts'
import { throwFirst } from '../spec/problem.ts'
import { checkLabels } from '../spec/validate.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'
import { tokenRefusal } from './token-refusal.ts'
import { acceptWindow } from './window.ts'

/** Every join searches all tokens. The limit allows one token for each node of a large cluster. */
export const tokensMax = 1_000
/** The number of removed tokens that are remembered. An older one is reported as invalid. */
export const removedTokensMax = 200
/** A machine may retry indefinitely, so its rejection is written to the log only this often. */
const rejectionIntervalMs = 5 * minuteMs
export const durationDaysMax = 36_500

/** Returns the tokens that have not been removed, sorted by name. */
export function listedTokens(view: View): readonly NamedToken[] {
  const tokens = view
    .all('credential')
    .flatMap((each) => asToken(each) ?? [])
    .filter(({ ended }) => ended !== 'removed')
  return tokens.sort((one, other) => (one.name < other.name ? -1 : 1))
}

/** Throws `invalid-argument`, `already-exists`, `resource-exhausted` or `failed-precondition`. */
export function createToken(
  draft: Draft,
  { spec, secretHash, lifetimeMs }: Extract<JoinTokenCommand, { type: 'token.create' }>,
  { random }: CommandContext,
): CommandAnswer {
  validateToken(spec, lifetimeMs)
  const tokens = listedTokens(draft)
  if (tokens.some(({ name }) => name === spec.name)) {
    const text = `join token ${spec.name} already exists: choose another name, or remove it with "agent token rm ${spec.name}"`
    throw new CodedError('already-exists', text)
  }
  if (tokens.length >= tokensMax) {
    const text = `the cluster already has ${tokensMax} join tokens, which is the limit: remove some with "agent token rm NAME"`
    throw new CodedError('resource-exhausted', text)
  }
  // Existing volumes are adopted only while the state level is low, and a token raises the level.
  trackVolumes(draft)
  const ofWindow = acceptWindow(draft, spec.labels)
  const id = makeId<CredentialId>(random)
  draft.put<NamedToken>({
    ...spec,
    kind: 'credential',
    type: 'join',
    id,
    secretHash,
    usedCount: 0,
    ...(lifetimeMs === undefined ? {} : { expiresAtMs: draft.nowMs + lifetimeMs }),
  })
  const owner = `the nodes that join with token ${spec.name}`
  return {
    id,
    warnings: [...labelWarnings({ place: 'node', owner, labels: spec.labels }), ...ofWindow],
  }
}

function validateToken(spec: JoinTokenSpec, lifetimeMs: number | undefined): void {
  const { name, role, labels, usesMax, removeAfterMs } = spec
  const invalid = (text: string): CodedError => new CodedError('invalid-argument', text)
  if (!isDnsName(name) || name.length > limits.nameCharactersMax) {
    throw invalid(
      `invalid token name ${JSON.stringify(name.slice(0, 80))}: use at most ${limits.nameCharactersMax} letters, digits, "-" and "_", and begin and end with a letter or digit`,
    )
  }
  if (name === 'worker' || name === 'manager') {
    throw invalid(`${name} is the name of a built-in token: choose another name`)
  }
  throwFirst(checkLabels(labels, 'Labels'))
  if (usesMax !== undefined && !(Number.isSafeInteger(usesMax) && usesMax >= 1)) {
    throw invalid(`invalid --uses ${usesMax}: specify at least 1, or omit the flag for no limit`)
  }
  for (const [flag, ms] of Object.entries({ expires: lifetimeMs, 'remove-after': removeAfterMs })) {
    if (ms === undefined || (ms >= 1_000 && ms <= durationDaysMax * dayMs)) continue
    throw invalid(
      `invalid --${flag} ${ms / 1_000}s: specify a duration from 1s to ${durationDaysMax}d, or omit the flag for no limit`,
    )
  }
  if (role === 'manager' && removeAfterMs !== undefined) {
    throw invalid('managers are never removed automatically: omit --remove-after or --role manager')
  }
}

/** Removes a token. The nodes that have joined with it stay in the cluster. Throws `not-found`. */
export function removeToken(
  draft: Draft,
  { id }: Extract<JoinTokenCommand, { type: 'token.remove' }>,
): CommandAnswer {
  const token = asToken(draft.get('credential', id))
  if (token === undefined || token.ended === 'removed') {
    throw new CodedError('not-found', `join token ${token?.name ?? id} not found`)
  }
  removeCredential(draft, { ...token, labels: {} })
  return { id, warnings: [] }
}

/** Marks a token or key as removed, and forgets the oldest removed credentials. */
export function removeCredential(draft: Draft, credential: Credential): void {
  draft.put<Credential>({ ...credential, ended: 'removed' })
  const removed = draft.all('credential').filter(({ ended }) => ended === 'removed')
  removed.sort((one, other) => other.version - one.version)
  for (const old of removed.slice(removedTokensMax)) draft.remove('credential', old.id)
}

/**
 * Revokes all tokens and access keys when the cluster key is rotated. Their text names the old key,
 * and cannot be printed again. The secret must stop working too, because the new key is public.
 */
export function revokeTokens(draft: Draft): void {
  for (const token of draft.all('credential')) {
    if (token.ended === undefined) draft.put<Credential>({ ...token, ended: 'revoked' })
  }
}

export function noteRejection(
  draft: Draft,
  { id, address }: Extract<JoinTokenCommand, { type: 'token.rejected' }>,
): CommandAnswer {
  const token = asToken(draft.get('credential', id))
  if (token !== undefined && token.ended === undefined) {
    const lastMs = openRejection(token, draft.all('node'))?.atMs ?? -Infinity
    if (draft.nowMs - lastMs >= rejectionIntervalMs) {
      draft.put<NamedToken>({ ...token, rejected: { atMs: draft.nowMs, address } })
    }
  }
  return { id, warnings: [] }
}

/** Returns the token if it admits another node. Throws `invalid-argument` otherwise. */
export function usableToken(draft: Draft, id: CredentialId): NamedToken {
  const token = asToken(draft.get('credential', id))
  if (token === undefined) throw tokenRefusal({ name: id }, 'removed')
  const state = stateOfToken(token, draft.nowMs)
  if (state !== 'active') throw tokenRefusal(token, state)
  return token
}

/** Counts one use, and returns the node's record of the token. */
export function takeUse(draft: Draft, token: NamedToken): NonNullable<Node['joinToken']> {
  const { id, name, removeAfterMs, usedCount } = token
  draft.put<NamedToken>({ ...token, usedCount: usedCount + 1 })
  return { id, name, ...defined({ removeAfterMs }) }
}

/** Returns the use of a node that has never connected to its token. */
export function returnUse(draft: Draft, { joinToken, description }: Node): void {
  const token = joinToken && asToken(draft.get('credential', joinToken.id))
  if (token === undefined || token.ended !== undefined || description !== undefined) return
  draft.put<NamedToken>({ ...token, usedCount: token.usedCount - 1 })
}
