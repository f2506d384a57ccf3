// Serves GET and POST /skep/stacks/{name}/recipient, and decrypts the secrets that have the label
// skep.encrypted. The responses contain only the public key, never the seed or a private key.

import { CodedError } from '../../../core/base/error.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { encryptedLabel, type SecretSpec } from '../../../core/object/secret.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, readFlag, sendJson } from '../http/request-context.ts'

/** Throws `not-found` if the cluster has no seed yet. */
export async function showRecipient(call: ClusterRequestContext): Promise<void> {
  const identity = await call.api.backend.stackIdentity(param(call))
  if (identity === undefined) throw new CodedError('not-found', noSeed(param(call)))
  sendJson(call, 200, { Recipient: await identity.recipient(call.signal) })
}

/** Creates the cluster's seed if there is none. With `?rotate=true`, replaces the seed. */
export async function createRecipient(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const isRotation = readFlag(call, 'rotate')
  await backend.submit({ type: 'age-seed.set', seed: backend.makeUnlockKey(), isRotation })
  await showRecipient(call)
}

/** Returns the spec with its plaintext. Throws `invalid-argument` or `failed-precondition`. */
export async function decryptSecret(
  { api, signal }: ClusterRequestContext,
  spec: SecretSpec,
): Promise<SecretSpec> {
  const stack = spec.labels[namespaceLabel] ?? ''
  const what = `secret ${spec.name}`
  if (stack === '') {
    const text = `cannot decrypt ${what}: the label ${encryptedLabel} needs a stack; deploy the secret with its stack, or add the label ${namespaceLabel}=STACK`
    throw new CodedError('invalid-argument', text)
  }
  const identity = await api.backend.stackIdentity(stack)
  if (identity === undefined) {
    throw new CodedError('failed-precondition', `cannot decrypt ${what}: ${noSeed(stack)}`)
  }
  return { ...spec, data: await identity.decrypt(spec.data, what, signal) }
}

function noSeed(stack: string): string {
  return `this cluster has no age recipients yet; an administrator creates them with "agent stack recipient ${stack}"`
}
