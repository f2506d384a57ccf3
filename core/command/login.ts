// Implements the commands that store and remove registry credentials. The cluster has at most one
// set of credentials per registry.

import { CodedError } from '../base/error.ts'
import { asId, type LoginId } from '../base/id.ts'
import { limits } from '../base/limits.ts'
import type { Login } from '../object/login.ts'
import { invalidRegistry, isRegistry } from '../spec/image.ts'
import type { Draft } from '../store/draft.ts'
import type { Command, CommandAnswer } from './command.ts'

/**
 * Sets or replaces a registry's credentials. Throws `invalid-argument`, `too-large` or
 * `resource-exhausted`.
 */
export function setLogin(
  draft: Draft,
  command: Extract<Command, { type: 'login.set' }>,
): CommandAnswer {
  const { registry, user, auth } = command
  if (!isRegistry(registry)) throw invalidRegistry(registry)
  if (auth.length > limits.loginCharactersMax) {
    const text = `the credentials for ${registry} have ${auth.length} characters in base64, but the limit is ${limits.loginCharactersMax}`
    throw new CodedError('too-large', text)
  }
  if (draft.get('login', registry) === undefined && draft.count('login') >= limits.loginsMax) {
    const text = `the cluster already has credentials for ${limits.loginsMax} registries, which is the limit: remove some with "agent logout REGISTRY"`
    throw new CodedError('resource-exhausted', text)
  }
  const id = asId<LoginId>(registry)
  draft.put<Login>({ kind: 'login', id, registry, user, auth })
  return { id, warnings: [] }
}

/** Removes a registry's credentials. Throws `not-found`. */
export function removeLogin(
  draft: Draft,
  { registry }: Extract<Command, { type: 'login.remove' }>,
): CommandAnswer {
  if (draft.get('login', registry) === undefined) {
    throw new CodedError('not-found', `the cluster has no credentials for ${registry}`)
  }
  draft.remove('login', registry)
  return { id: registry, warnings: [] }
}
