// Contains the helpers that all objects of a stack share, for names, labels and the omission of
// empty fields.

import { parseDuration } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { errorAt } from './place.ts'
import { isZero } from './reader.ts'

export { namespaceLabel }

/**
 * The service label that holds the image as written in the Compose file, before it was pinned to a
 * digest.
 */
export const imageLabel = 'com.docker.stack.image'

/** A JSON object that is sent to the API unchanged. */
export type Json = Readonly<Record<string, unknown>>

type Texts = Readonly<Record<string, string>>

/** Adds the stack's namespace label to an object's labels. */
export function stackLabels(stack: string, labels: Texts = {}): Texts {
  return { ...labels, [namespaceLabel]: stack }
}

/**
 * Returns an object's name in the cluster. This is the object's explicit `name` if it has one.
 * Otherwise it is the stack name and the key, joined by an underscore.
 */
export function scopedName(
  stack: string,
  key: string,
  object?: { readonly name?: string } | undefined,
): string {
  return object?.name ?? `${stack}_${key}`
}

/** Creates the error for a service that refers to an object which the file does not define. */
export function undefinedName(
  kind: 'secrets' | 'configs' | 'networks' | 'volumes',
  name: string,
  service: string,
  at: string | number,
): Error {
  const what = `undefined ${kind.slice(0, -1)} ${JSON.stringify(name)}`
  return errorAt(
    ['services', service, kind, at],
    `${what}: define it in the top-level ${kind} section`,
  )
}

/** Converts a duration such as "1m30s" to nanoseconds, the unit that the API uses. */
export function nanoseconds(duration: string | undefined): number | undefined {
  return duration === undefined ? undefined : parseDuration(duration)
}

/** Removes empty, zero and false fields from an object, like Go's `omitempty`. */
export function prune(object: Json): Json {
  return Object.fromEntries(Object.entries(object).filter(([, value]) => !isZero(value)))
}
