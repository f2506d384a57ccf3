// Derives the names of a stack's objects from their keys in the Compose file.

import { limits } from '../base/limits.ts'
import { hashName } from '../base/name-hash.ts'
import { isDnsName } from './meta.ts'

type Named = { readonly name?: string } | undefined

/**
 * Returns a volume's name, which is its explicit `name` if it has one. Otherwise it is the stack name
 * and the key, joined by an underscore.
 */
export function volumeName(stack: string, key: string, object?: Named): string {
  return object?.name ?? `${stack}_${key}`
}

/** Returns the name of a service or network in the cluster. See `volumeName` and `validName`. */
export function scopedName(stack: string, key: string, object?: Named): string {
  const name = volumeName(stack, key, object)
  return isDnsName(name) && name.length <= limits.nameCharactersMax ? name : validName(name)
}

/** Returns the name of a secret or config in the cluster, which may contain dots. */
export function secretName(stack: string, key: string, object?: Named): string {
  const name = volumeName(stack, key, object)
  const isValid =
    isDnsName(name.replaceAll('.', '-')) && name.length <= limits.secretNameCharactersMax
  return isValid ? name : validName(name)
}

/**
 * Replaces a name that Compose allows and the cluster does not. A hash of the original name keeps
 * "a.b" apart from "a-b", and does not depend on the other objects in the file.
 *
 *   shop_search.main  -->  shop_search-main-cf9a92f9
 */
function validName(name: string): string {
  const suffix = hashName(name)
  const start = name.replace(/\W/g, '-').slice(0, limits.nameCharactersMax - suffix.length - 1)
  return `${start}-${suffix}`.replace(/^[-_]+/, '')
}
