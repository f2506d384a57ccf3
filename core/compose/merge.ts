// Merges several Compose files into one. Values in a later file take precedence.
//
//   strings, numbers, booleans   the later value wins
//   lists                        the lists are concatenated
//   mappings                     the mappings are merged field by field
//   a service's ports, volumes,  a later entry replaces the entry with the same port,
//   secrets and configs          target or source
//   commands, health check test  the later value replaces the whole earlier value
//
// A top-level network, volume, secret or config is replaced as a whole by a later definition.

import { defined } from '../base/defined.ts'
import { lookUp } from '../base/look-up.ts'
import { eachNodeKey } from '../object/node-scope.ts'
import type {
  ComposeFile,
  ComposeFileReference,
  ComposeService,
  ServicePort,
} from './compose-file.ts'
import { mergeDependsOn } from './depends-on.ts'
import { isMapping } from './reader.ts'
import { mergePorts } from './service/ports.ts'

/**
 * Merges files in command-line order. The fields of the result are not in canonical order.
 * `mergeResolved` sorts them by passing the result through the readers again.
 */
export function mergeFiles(files: readonly [ComposeFile, ...ComposeFile[]]): ComposeFile {
  let [base] = files
  for (const file of files.slice(1)) base = mergeTwo(base, file)
  return base
}

function mergeTwo(old: ComposeFile, later: ComposeFile): ComposeFile {
  const services = { ...old.services }
  for (const [name, service] of Object.entries(later.services)) {
    const before = services[name]
    services[name] = before === undefined ? service : mergeService(before, service)
  }
  return {
    ...old,
    ...defined({ name: later.name, [eachNodeKey]: later[eachNodeKey] }),
    services,
    networks: { ...old.networks, ...later.networks },
    volumes: { ...old.volumes, ...later.volumes },
    secrets: { ...old.secrets, ...later.secrets },
    configs: { ...old.configs, ...later.configs },
  }
}

export function mergeService(old: ComposeService, later: ComposeService): ComposeService {
  return mergeMappings({ ...old }, { ...later }, 'service') as ComposeService
}

type Mapping = Readonly<Record<string, unknown>>
type Merge = (old: unknown, later: unknown, path: string) => unknown

const replace: Merge = (_, later) => later

/**
 * The merge functions for fields that need special treatment. All other fields are merged according
 * to their type.
 */
const special: Readonly<Record<string, Merge>> = {
  'service.command': replace,
  'service.entrypoint': replace,
  'service.depends_on': mergeDependsOn,
  'service.healthcheck.test': replace,
  'service.ports': (old, later) => mergePorts(old as ServicePort[], later as ServicePort[]),
  'service.secrets': keyed((reference: ComposeFileReference) => reference.source),
  'service.configs': keyed((reference: ComposeFileReference) => reference.source),
  'service.volumes': keyed((volume: { readonly target?: string }) => volume.target ?? ''),
  'service.logging': mergeLogging,
}

/**
 * Merges two mappings field by field. `path` identifies the mapping, in the notation of the
 * `special` table.
 */
export function mergeMappings(old: Mapping, later: Mapping, path: string): Mapping {
  const merged: Record<string, unknown> = { ...old }
  for (const [key, value] of Object.entries(later)) {
    const before = lookUp(merged, key)
    const merge = special[`${path}.${key}`] ?? mergeValues
    merged[key] = before === undefined ? value : merge(before, value, `${path}.${key}`)
  }
  return merged
}

function mergeValues(old: unknown, later: unknown, path: string): unknown {
  if (Array.isArray(old) && Array.isArray(later)) return [...old, ...later]
  if (/^service\.(networks|ulimits)\./.test(path)) return later ?? old
  return isMapping(old) && isMapping(later) ? mergeMappings(old, later, path) : (later ?? old)
}

function keyed<T>(keyOf: (item: T) => string): Merge {
  return (old, later) => {
    const items = [...(old as readonly T[]), ...(later as readonly T[])]
    return [...new Map(items.map((item) => [keyOf(item), item])).values()]
  }
}

/**
 * Merges two `logging` sections. Options are specific to a driver, so a change of driver discards
 * the earlier options.
 */
function mergeLogging(old: unknown, later: unknown): unknown {
  const [before, after] = [old, later] as readonly [Mapping, Mapping]
  const isOther = after['driver'] !== undefined && after['driver'] !== before['driver']
  if (isOther && before['driver'] !== undefined) return after
  return mergeMappings(before, after, 'service.logging')
}
