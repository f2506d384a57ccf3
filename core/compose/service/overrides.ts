// Merges files as Compose does. merge.ts implements the merging of `docker stack`, from which Compose
// differs in these points:
//
//   top-level networks, volumes,   the definitions are merged field by field
//   secrets and configs
//   a service's networks           the settings for one network are merged field by field
//   secrets, configs and devices   a later entry replaces the entry with the same target
//   lists such as `dns`            an item that occurs in both files is kept once

import { deviceFields } from '../../object/host-access.ts'
import type { ComposeFile, ComposeFileReference, ComposeService } from '../compose-file.ts'
import { mergeFiles, mergeMappings } from '../merge.ts'
import type { DocumentPath } from '../place.ts'
import { isMapping } from '../reader.ts'
import { emptiedPlaces } from '../reset.ts'

type Objects<T> = Readonly<Record<string, T>> | undefined

/** Merges two resolved files. The values of the later file take precedence. */
export function mergeAsCompose(old: ComposeFile, later: ComposeFile): ComposeFile {
  const merged = mergeFiles([old, later])
  const services = Object.entries(merged.services).map(([key, service]) => {
    const [before, after] = [old.services[key], later.services[key]]
    return [
      key,
      before && after ? { ...service, ...serviceLists(before, after, service) } : service,
    ]
  })
  return {
    ...merged,
    services: Object.fromEntries(services),
    networks: mergeObjects(old.networks, later.networks),
    volumes: mergeObjects(old.volumes, later.volumes),
    secrets: mergeObjects(old.secrets, later.secrets),
    configs: mergeObjects(old.configs, later.configs),
  }
}

/**
 * Returns the paths at which a document replaces earlier values with nothing. These are the paths of
 * false, 0 and empty values, and of a `command` or `entrypoint` that is null.
 */
export function clearedPlaces(data: unknown, file: ComposeFile): readonly DocumentPath[] {
  const services = isMapping(data) && isMapping(data['services']) ? data['services'] : {}
  const commands = Object.entries(services).flatMap(([name, service]) =>
    ['command', 'entrypoint']
      .filter((key) => isMapping(service) && service[key] === null)
      .map((key) => ['services', name, key]),
  )
  return [...emptiedPlaces(data, file), ...commands]
}

/** The fields that give a secret or config its contents. An object can have only one of them. */
const sources = ['file', 'environment', 'content']

function mergeObjects<T extends object | null>(
  old: Objects<T> = {},
  later: Objects<T> = {},
): Readonly<Record<string, T>> {
  const both = Object.entries(later).flatMap(([key, object]) => {
    if (!Object.hasOwn(old, key) || old[key] === null) return []
    const after: Record<string, unknown> = { ...object }
    const before: Record<string, unknown> = { ...old[key] }
    // The reader names an external object after its key, which must not replace an explicit name.
    if (after['external'] === true && after['name'] === key) after['name'] = before['name'] ?? key
    if (sources.some((field) => field in after)) for (const field of sources) delete before[field]
    return [[key, mergeMappings(before, after, 'object')]]
  })
  return { ...old, ...later, ...Object.fromEntries(both) }
}

const uniqueLists = [
  ...['cap_add', 'cap_drop', 'dns', 'dns_opt', 'dns_search', 'extra_hosts'],
  ...['group_add', 'profiles', 'security_opt'],
]

function serviceLists(old: ComposeService, later: ComposeService, merged: ComposeService): object {
  const targetIn = (directory: string) => (reference: ComposeFileReference) => {
    const { source, target = source } = reference
    return target.startsWith('/') ? target : `${directory}/${target}`
  }
  const unique = Object.entries(merged).flatMap(([key, list]) =>
    uniqueLists.includes(key) && Array.isArray(list) ? [[key, [...new Set(list)]]] : [],
  )
  return {
    ...Object.fromEntries(unique),
    networks: mergeObjects(old.networks, later.networks),
    secrets: lastOfEach(old.secrets, later.secrets, targetIn('/run/secrets')),
    configs: lastOfEach(old.configs, later.configs, targetIn('')),
    devices: lastOfEach(old.devices, later.devices, (device) => {
      const [source = '', target = ''] = deviceFields(device)
      return target.startsWith('/') ? target : source
    }),
  }
}

function lastOfEach<T>(
  old: readonly T[] | undefined,
  later: readonly T[] | undefined,
  keyOf: (item: T) => string,
): readonly T[] {
  const items = [...(old ?? []), ...(later ?? [])]
  return [...new Map(items.map((item) => [keyOf(item), item])).values()]
}
