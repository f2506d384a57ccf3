// Implements the !reset and !override tags, which remove values set by earlier files or by an
// extended service.
//
//   ports: !reset []              the service has no ports
//   ports: !override ["81:80"]    the service has only this port
//
// Both tags remove the tagged path from the earlier files, and the files are then merged as usual
// (merge.ts). The YAML reader in the CLI collects the tagged paths and drops any value tagged with
// !reset.

import type { ComposeFile } from './compose-file.ts'
import { mergeMappings } from './merge.ts'
import type { DocumentPath } from './place.ts'
import { isMapping, isZero } from './reader.ts'
import { absolutePath } from './resolve.ts'

/** A file, and the directory against which its relative paths are resolved. */
interface Located {
  readonly file: ComposeFile
  readonly directory: string
}

/**
 * Finds the values that the file `later` resets, and removes them from the earlier files. Returns
 * the earlier files followed by `later`.
 */
export function applyResets<T extends Located>(
  earlier: readonly T[],
  { later, resets }: { readonly later: T; readonly resets: readonly DocumentPath[] },
): readonly T[] {
  let { file } = later
  const removed = [...resets]
  // Merging takes a network, volume, secret or config as a whole from the last file that defines
  // it. If the later file resets just one field, the other fields would be lost too. To prevent
  // that, they are copied into the later file.
  for (const kind of ['networks', 'volumes', 'secrets', 'configs'] as const) {
    const byKey = Map.groupBy(placesBelow(resets, [kind]), ([key]) => key)
    const changed = new Map<string, unknown>()
    for (const [key, object] of Object.entries(file[kind] ?? {})) {
      const inside = placesBelow(byKey.get(key) ?? [], [key])
      const last = earlier.findLast((each) => each.file[kind]?.[key] !== undefined)
      if (inside.length === 0 || last === undefined) continue
      const old: Record<string, unknown> = { ...last.file[kind]?.[key] }
      if (typeof old['file'] === 'string') old['file'] = absolutePath(last.directory, old['file'])
      changed.set(key, mergeMappings(withoutPlaces(old, inside), { ...object }, kind))
      removed.push([kind, key])
    }
    if (changed.size > 0)
      file = { ...file, [kind]: { ...file[kind], ...Object.fromEntries(changed) } }
  }
  const rest = earlier.map((each) => {
    const { services = {}, ...others } = withoutPlaces(each.file, removed)
    return { ...each, file: { ...others, services } }
  })
  return [...rest, { ...later, file }]
}

/** Returns the paths that are nested under `top`, with the prefix `top` removed. */
export function placesBelow(
  places: readonly DocumentPath[],
  top: DocumentPath,
): readonly DocumentPath[] {
  return places
    .filter((place) => place.length > top.length && top.every((key, at) => place[at] === key))
    .map((place) => place.slice(top.length))
}

/** Returns a copy of the value without the given paths. */
export function withoutPlaces<T>(value: T, places: readonly DocumentPath[]): Partial<T> {
  return without(value, places) as Partial<T>
}

function without(value: unknown, places: readonly DocumentPath[]): unknown {
  if (places.length === 0) return value
  const keys = new Set(places.filter(({ length }) => length === 1).flat())
  // Some options can be written as a mapping but are stored as a list. In that case, a key in the
  // path must be matched against the list's items, such as "db" in depends_on or "db:10.0.0.1" in
  // extra_hosts.
  if (Array.isArray(value)) {
    return value.filter((item) => typeof item !== 'string' || !keys.has(item.replace(/:.*/, '')))
  }
  if (!isMapping(value)) return value
  const kept = Object.entries(value).filter(([key]) => !keys.has(key))
  const byKey = Map.groupBy(places, ([key]) => key)
  return Object.fromEntries(
    kept.map(([key, item]) => [key, without(item, placesBelow(byKey.get(key) ?? [], [key]))]),
  )
}

/**
 * Returns the paths at which a document has false, 0, "" or an empty command. In Compose, these
 * values replace the value from an earlier file. Skep drops these values while parsing. To get the
 * same result as Compose, Skep treats their paths as if they were tagged with !reset.
 */
export function emptiedPlaces(written: unknown, read: unknown = {}): readonly DocumentPath[] {
  if (!isMapping(written) || !isMapping(read)) return []
  return Object.entries(written).flatMap(([key, item]) => {
    if (isMapping(item)) return emptiedPlaces(item, read[key]).map((place) => [key, ...place])
    const isReplacing = Array.isArray(item) ? /^(command|entrypoint)$/.test(key) : item !== null
    return isReplacing && isZero(read[key]) ? [[key]] : []
  })
}
