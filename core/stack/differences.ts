// Lists the fields in which two specs differ, with the names that the Docker API gives them.
//
//   TaskTemplate.ContainerSpec.Image: "shop/web:1.0" -> "shop/web:2.0"

import { formatMemoryBytes } from '../base/quantity.ts'
import { formatDuration } from '../base/time.ts'
import type { ServiceSpec } from '../object/service.ts'
import { withContainer } from '../spec/same-service.ts'
import { serviceSpecJson } from '../spec/service-json.ts'

export function serviceDifferences(before: ServiceSpec, after: ServiceSpec): readonly string[] {
  const tagOf = ({ task }: ServiceSpec): string => task.container.image.replace(/@.*/, '')
  // A digest is worth showing only if the tag has moved.
  const shown = (spec: ServiceSpec): unknown =>
    serviceSpecJson.format(
      tagOf(before) === tagOf(after) ? spec : withContainer(spec, { image: tagOf(spec) }),
    )
  const all = differences(shown(before), shown(after))
  const written = all.filter((line) => !derivedFields.test(line))
  return written.length > 0 ? written : all
}

/** These fields follow from others, so they are shown only if nothing else differs. */
const derivedFields =
  /^(\S+(SecretID|ConfigID|\.Platforms\S+)|Labels\.(com\.docker\.stack\.image|io\.skep\.host-paths)):/

/** Replaces the values of variables, which may be passwords, with their names. */
export function withoutEnvValues(lines: readonly string[]): readonly string[] {
  const path = 'TaskTemplate.ContainerSpec.Env'
  const sides = lines.flatMap((line) => {
    const [, old, now] = /^\S+\.Env\[\d+\]: (none|"(?:[^"\\]|\\.)*") -> (.*)/s.exec(line) ?? []
    return line.startsWith(path) ? [[old, now]] : []
  })
  const [old, now] = [new Set(sides.map(([each]) => each)), new Set(sides.map(([, each]) => each))]
  const changed = sides.flat().filter((each) => old.has(each) !== now.has(each))
  const names = new Set(changed.flatMap((each = '') => /^"([^="]*)/.exec(each)?.[1] ?? []))
  const others = lines.filter((line) => !line.startsWith(path))
  return names.size === 0 ? others : [...others, `${path}: ${[...names].sort().join(', ')}`]
}

export function differences(before: unknown, after: unknown): readonly string[] {
  const [old, now] = [new Map(fieldsOf(before, '')), new Map(fieldsOf(after, ''))]
  return [...new Set([...old.keys(), ...now.keys()])]
    .filter((path) => old.get(path) !== now.get(path))
    .sort()
    .map((path) => `${path}: ${old.get(path) ?? 'none'} -> ${now.get(path) ?? 'none'}`)
}

/** The defaults that are filled in when a spec has other fields of the same object. */
const defaults: Readonly<Record<string, unknown>> = {
  'TaskTemplate.ContainerSpec.Mounts[].BindOptions.Propagation': 'rprivate',
  'TaskTemplate.RestartPolicy.Condition': 'any',
  'EndpointSpec.Mode': 'vip',
  'EndpointSpec.Ports[].Protocol': 'tcp',
  'EndpointSpec.Ports[].PublishMode': 'ingress',
  'UpdateConfig.FailureAction': 'pause',
  'UpdateConfig.Order': 'stop-first',
  'RollbackConfig.FailureAction': 'pause',
  'RollbackConfig.Order': 'stop-first',
}

const defaultValues = new Set(Object.values(defaults))

/** The lists whose order has no meaning. */
const unorderedLists = /\.(Mounts|Groups|Networks|Aliases|Constraints)$/

/** No format rounds, because the texts decide whether two values differ. */
const numberFormats: readonly (readonly [RegExp, (value: number) => string])[] = [
  [/\.(File|TmpfsOptions)\.Mode$/, (mode) => `0${mode.toString(8)}`],
  [/(Delay|Window|Monitor|Interval|Timeout|Period)$/, formatDuration],
  [/Bytes$/, (bytes) => (bytes < 0 ? `${bytes}` : formatMemoryBytes(bytes))],
  [/\.NanoCPUs$/, (nanoCpus) => `${nanoCpus / 1e9} CPUs`],
]

/** Returns the path and the text of each value that is neither empty nor a default. */
function fieldsOf(value: unknown, path: string): readonly (readonly [string, string])[] {
  if (!value && path !== 'Mode.Replicated.Replicas') return []
  if (defaultValues.has(value) && defaults[path.replace(/\[\d+\]/g, '[]')] === value) return []
  if (typeof value === 'number') {
    const [, format = String] = numberFormats.find(([pattern]) => pattern.test(path)) ?? []
    return [[path, format(value)]]
  }
  if (typeof value !== 'object' || value === null) return [[path, JSON.stringify(value)]]
  if (!Array.isArray(value))
    return Object.entries(value).flatMap(([key, item]) =>
      fieldsOf(item, path ? `${path}.${key}` : key),
    )
  const keyOf = (item: unknown): string => String(Object(item).Target ?? item)
  const isUnordered = unorderedLists.test(path)
  const items = isUnordered ? value.toSorted((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1)) : value
  return items.flatMap((item, at) => fieldsOf(item, `${path}[${at}]`))
}
