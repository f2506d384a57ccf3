// Contains the helpers that all objects of a stack share, for labels and the omission of
// empty fields.

import { parseDuration } from '../base/time.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { secretName } from '../object/stack-names.ts'
import { backupTargetLabel } from '../object/volume/storage-labels.ts'
import type { ComposeFile } from './compose-file.ts'
import { errorAt } from './place.ts'
import { isZero } from './reader.ts'

export { namespaceLabel }

/** A JSON object that is sent to the API unchanged. */
export type Json = Readonly<Record<string, unknown>>

type Texts = Readonly<Record<string, string>>

/** Adds the stack's namespace label to an object's labels. */
export function stackLabels(stack: string, labels: Texts = {}): Texts {
  return { ...labels, [namespaceLabel]: stack }
}

/** The secrets of a stack, as its file defines them and as the cluster names their current versions. */
export interface SecretContext {
  readonly stack: string
  readonly file: ComposeFile
  readonly secrets: ReadonlyMap<string, { readonly name: string }>
}

/** Translates a backup target of the form `secret:KEY` to the name of the file's secret KEY. */
export function withTargetSecret(labels: Texts, { stack, file, secrets }: SecretContext): Texts {
  const key = /^secret:(.+)/.exec(labels[backupTargetLabel] ?? '')?.[1] ?? ''
  const current = secrets.get(key)?.name
  if (current === undefined) return labels
  // A trial knows a secret only by its key.
  const name = current === key ? secretName(stack, key, file.secrets?.[key]) : current
  return { ...labels, [backupTargetLabel]: name }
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

/** Normalizes a project name as Compose does, for example "My App.v2" to "myappv2". */
export function normalizeProjectName(name: string): string {
  return name
    .toLowerCase()
    .replace(/[^a-z0-9_-]/g, '')
    .replace(/^[_-]+/, '')
}
