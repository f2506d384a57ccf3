// Object IDs consist of 25 base36 characters, as in Swarm. Their types are branded, so that the
// compiler rejects a task ID where a node ID is expected.

import { below, type Random } from './random.ts'

declare const brand: unique symbol
type Branded<Name extends string> = string & { readonly [brand]: Name }

export type NodeId = Branded<'node'>
export type ServiceId = Branded<'service'>
export type TaskId = Branded<'task'>
export type NetworkId = Branded<'network'>
export type SecretId = Branded<'secret'>
export type ConfigId = Branded<'config'>
export type ClusterId = Branded<'cluster'>
export type AttachmentId = Branded<'attachment'>
export type VolumeId = Branded<'volume'>
export type VolumeGroupId = Branded<'volume-group'>
export type StackId = Branded<'stack'>
export type AuditId = Branded<'audit'>
export type LoginId = Branded<'login'>
export type CredentialId = Branded<'credential'>
export type CertificateId = Branded<'certificate'>
export type ContainerId = Branded<'container'>

const digits = '0123456789abcdefghijklmnopqrstuvwxyz'

/** The number of characters in an ID. 36^25 is a little over 2^129. */
export const idLength = 25

/** Returns a new random ID. The caller chooses its type, as in `makeId<TaskId>(random)`. */
export function makeId<Id extends string>(random: Random): Id {
  let text = ''
  for (let at = 0; at < idLength; at++) text += digits[below(random, 36)]
  return text as Id
}

/**
 * Returns 64 random hex digits. The first 12 become the container's hostname, so they include a letter,
 * as in Docker. Resolvers take a name that has only digits for an IPv4 address.
 */
export function makeContainerId(random: Random): ContainerId {
  const text = Array.from({ length: 64 }, () => digits[below(random, 16)]).join('')
  return /^\d{12}/.test(text) ? makeContainerId(random) : asId(text)
}

/** Reports whether the text has the format of an ID. */
export function isId(text: string): boolean {
  return /^[0-9a-z]{25}$/.test(text)
}

/**
 * Casts external text (from the network, the disk or HTTP) to an ID type, after the caller has
 * validated it.
 */
export function asId<Id extends string>(text: string): Id {
  return text as Id
}
