// Several compose files as one: what a later file says goes before what an earlier one said.
//
//   texts, numbers, switches   the later one
//   lists                      one after the other
//   mappings                   field by field
//   ports, volumes, secrets,   by what they are for: a later one takes the place of the one with the
//   configs of a service       same port, target or source
//   commands, health checks    the later one as a whole
//
// Networks, volumes, secrets and configs of the whole file are taken whole from the later one.

import { defined } from '../base/defined.ts'
import type {
  ComposeFile,
  ComposeFileReference,
  ComposeService,
  ServicePort,
} from './compose-file.ts'
import { mergeDependsOn } from './depends-on.ts'
import { isMapping } from './reader.ts'

/**
 * Files in the order of the command line, as one. Fields are where they came from: whoever prints the
 * result reads it once more, which puts them in order.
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
    ...defined({ name: later.name }),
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

/** Fields that are not merged as their type would have it. */
const special: Readonly<Record<string, Merge>> = {
  'service.command': replace,
  'service.entrypoint': replace,
  'service.depends_on': mergeDependsOn,
  'service.healthcheck.test': replace,
  'service.ports': keyed((port: ServicePort) =>
    port.published === undefined
      ? `:${port.target}/${port.protocol ?? 'tcp'}`
      : `${port.published}/${port.protocol ?? 'tcp'}`,
  ),
  'service.secrets': keyed((reference: ComposeFileReference) => reference.source),
  'service.configs': keyed((reference: ComposeFileReference) => reference.source),
  'service.volumes': keyed((volume: { readonly target?: string }) => volume.target ?? ''),
  'service.logging': mergeLogging,
}

/** Field by field; `path` says of what, as in the table above. */
export function mergeMappings(old: Mapping, later: Mapping, path: string): Mapping {
  const merged: Record<string, unknown> = { ...old }
  for (const [key, value] of Object.entries(later)) {
    const before = merged[key]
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

/** Options belong to their driver. */
function mergeLogging(old: unknown, later: unknown): unknown {
  const [before, after] = [old, later] as readonly [Mapping, Mapping]
  const isOther = after['driver'] !== undefined && after['driver'] !== before['driver']
  if (isOther && before['driver'] !== undefined) return after
  return mergeMappings(before, after, 'service.logging')
}
