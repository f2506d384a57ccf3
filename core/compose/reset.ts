// !reset and !override: a file takes back what earlier files have said, or the service that one extends.
//
//   ports: !reset []              no ports
//   ports: !override ["81:80"]    this one alone
//
// Both are a reset: a place that is removed from what came before. Then files are merged as always (merge.ts).
// Whoever reads the YAML finds the places, and leaves out the value behind !reset.

import type { ComposeFile } from './compose-file.ts'
import { mergeMappings } from './merge.ts'
import type { DocumentPath } from './place.ts'
import { isMapping, isZero } from './reader.ts'
import { absolutePath } from './resolve.ts'

/** A file, and the folder where its paths begin. */
interface Located {
  readonly file: ComposeFile
  readonly directory: string
}

/** The earlier files without the places that the later one resets, and the later one behind them. */
export function applyResets<T extends Located>(
  earlier: readonly T[],
  { later, resets }: { readonly later: T; readonly resets: readonly DocumentPath[] },
): readonly T[] {
  let { file } = later
  const removed = [...resets]
  // A network, volume, secret or config is taken whole from the last file that has it. Who resets one field means the
  // others to stay, so they move to the later file.
  for (const kind of ['networks', 'volumes', 'secrets', 'configs'] as const) {
    for (const [key, object] of Object.entries(file[kind] ?? {})) {
      const inside = placesBelow(resets, [kind, key])
      const last = earlier.findLast((each) => each.file[kind]?.[key] !== undefined)
      if (inside.length === 0 || last === undefined) continue
      const old: Record<string, unknown> = { ...last.file[kind]?.[key] }
      if (typeof old['file'] === 'string') old['file'] = absolutePath(last.directory, old['file'])
      const merged = mergeMappings(withoutPlaces(old, inside), { ...object }, kind)
      file = { ...file, [kind]: { ...file[kind], [key]: merged } }
      removed.push([kind, key])
    }
  }
  const rest = earlier.map((each) => {
    const { services = {}, ...others } = withoutPlaces(each.file, removed)
    return { ...each, file: { ...others, services } }
  })
  return [...rest, { ...later, file }]
}

/** The places inside of one, as seen from there. */
export function placesBelow(
  places: readonly DocumentPath[],
  top: DocumentPath,
): readonly DocumentPath[] {
  return places
    .filter((place) => place.length > top.length && top.every((key, at) => place[at] === key))
    .map((place) => place.slice(top.length))
}

/** A copy that lacks these places. */
export function withoutPlaces<T>(value: T, places: readonly DocumentPath[]): Partial<T> {
  return without(value, places) as Partial<T>
}

function without(value: unknown, places: readonly DocumentPath[]): unknown {
  if (places.length === 0) return value
  const keys = new Set(places.filter(({ length }) => length === 1).flat())
  // What may be written as a mapping and is kept as a list: "db" of depends_on, "db:10.0.0.1" of extra_hosts.
  if (Array.isArray(value)) {
    return value.filter((item) => typeof item !== 'string' || !keys.has(item.replace(/:.*/, '')))
  }
  if (!isMapping(value)) return value
  const kept = Object.entries(value).filter(([key]) => !keys.has(key))
  return Object.fromEntries(
    kept.map(([key, item]) => [key, without(item, placesBelow(places, [key]))]),
  )
}

/**
 * Where a document says false, 0, "" or an empty command. What was read of it lacks these, as they say no more than
 * absence does; but for Compose they take the place of an earlier value, as a reset does.
 */
export function emptiedPlaces(written: unknown, read: unknown = {}): readonly DocumentPath[] {
  if (!isMapping(written) || !isMapping(read)) return []
  return Object.entries(written).flatMap(([key, item]) => {
    if (isMapping(item)) return emptiedPlaces(item, read[key]).map((place) => [key, ...place])
    const isReplacing = Array.isArray(item) ? /^(command|entrypoint)$/.test(key) : item !== null
    return isReplacing && isZero(read[key]) ? [[key]] : []
  })
}
