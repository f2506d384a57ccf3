// Reads the part of Traefik's static configuration that changes the meaning of labels. The
// configuration comes from the arguments and environment of the cluster's Traefik services. A
// configuration file is not read.
//
// See "Static Configuration" at doc.traefik.io, and "Entry Points" for version 1.7.

import type { CodedError } from '../base/error.ts'
import type { ContainerSpec, ServiceSpec } from '../object/service.ts'
import { refusal, type Scheme, shown } from './claim.ts'
import { parseBoolean } from './traefik-labels.ts'
import { splitList } from './traefik-rule.ts'

export interface StaticConfiguration {
  /** True if the HTTP entry point redirects every request to HTTPS. */
  readonly isRedirected: boolean
  readonly isLogged: boolean
  readonly entryPoints: readonly EntryPoint[]
  /** The domain of the default rule of Traefik v1. */
  readonly domain: string | undefined
  readonly isExposedByDefault: boolean
  /** Maps the paths in Traefik's container to the names of the secrets that are mounted there. */
  readonly secrets: ReadonlyMap<string, string>
}

/** A setting that applies to every router of an entry point. */
interface EntryPoint {
  readonly scheme: Scheme
  readonly middlewares?: readonly string[]
  readonly isCompressed?: boolean
  readonly fault?: CodedError
}

/** Returns the container of a service that runs Traefik, and undefined for any other service. */
export function traefikContainer({ task }: ServiceSpec): ContainerSpec | undefined {
  const { container } = task
  if (container === undefined) return undefined
  const isTraefik =
    /(?:^|\/)traefik(?:[:@]|$)/.test(container.image) ||
    container.args?.some((word) => /^--providers\.(?:docker|swarm)\b/i.test(word))
  return isTraefik ? container : undefined
}

export function readStaticConfiguration(services: readonly ServiceSpec[]): StaticConfiguration {
  const containers = services.flatMap((spec) => traefikContainer(spec) ?? [])
  const options = containers.flatMap(optionsOf)
  const valuesOf = (pattern: RegExp): readonly string[] =>
    options.filter(([key]) => pattern.test(key)).map(([, value]) => value)
  const isRedirect = ([key, value]: Option): boolean => {
    const [, name = ''] =
      /^entrypoints\.([^.]+)\.http\.redirections\.entrypoint\.to$/.exec(key) ??
      (key === 'entrypoints' ? /name:(\S+)/i.exec(value) : null) ??
      []
    if (key === 'entrypoints' && !/redirect\.entrypoint:/i.test(value)) return false
    return schemeOfEntryPoint(name) === 'http'
  }
  const isOff = (value: string): boolean => parseBoolean(value) === false
  return {
    isRedirected: options.some(isRedirect),
    isLogged: valuesOf(/^accesslog(\.|$)/).length > 0 && !valuesOf(/^accesslog$/).some(isOff),
    entryPoints: options.flatMap((option) => readEntryPoint(option) ?? []),
    // With constraints, the labels alone do not tell whether Traefik serves a service.
    domain: valuesOf(/constraints$/).length > 0 ? undefined : valuesOf(/^docker\.domain$/)[0],
    isExposedByDefault: !valuesOf(/^docker\.exposedbydefault$/).some(isOff),
    secrets: new Map(
      containers
        .flatMap(({ secrets = [] }) => secrets)
        .map(({ secretName, file }) => {
          const path = file?.name ?? secretName
          return [path.startsWith('/') ? path : `/run/secrets/${path}`, secretName]
        }),
    ),
  }
}

/** An option's name in lower case, without the leading hyphens, and its value. */
type Option = readonly [string, string]

/** Accepts `--name=value`, `--name value`, `--name` and `TRAEFIK_NAME=value`. */
function optionsOf({ command = [], args = [], env = [] }: ContainerSpec): readonly Option[] {
  const flags = ` ${[...command, ...args].join(' ')}`.split(/\s--/).slice(1)
  const variables = env
    .filter((item) => item.startsWith('TRAEFIK_'))
    .map((item) => item.slice('TRAEFIK_'.length).replace(/^\w+/, (key) => key.replaceAll('_', '.')))
  return [...flags, ...variables].map((text) => {
    const [, key = '', value = ''] = /^([^=\s]*)[=\s]?(.*)$/s.exec(text) ?? []
    return [key.toLowerCase(), value.replace(/["']/g, '').trim()]
  })
}

function readEntryPoint([key, value]: Option): EntryPoint | undefined {
  const isV1 = key === 'entrypoints'
  const [, name = '', setting] =
    (isV1 ? /name:(\S+)/i.exec(value) : /^entrypoints\.([^.]+)\.http\.(.+)$/.exec(key)) ?? []
  const scheme = schemeOfEntryPoint(name)
  if (scheme === undefined) return undefined
  const restricted = (what: string): EntryPoint => ({
    scheme,
    fault: refusal(`Traefik's entry point ${name} has ${shown(what)}, which may restrict access`),
  })
  if (isV1) {
    const [guard] = /(?<=^|\s)(?:auth|whitelist|ca)[\w.]*(?=:)/i.exec(value) ?? []
    if (guard !== undefined) return restricted(guard)
    return { scheme, isCompressed: /compress:(?:true|on)/i.test(value) }
  }
  if (setting === 'middlewares') return { scheme, middlewares: splitList(value) }
  return setting === 'tls.options' && value !== 'default' ? restricted(setting) : undefined
}

/**
 * Infers the scheme (http or https) of a Traefik entry point from its name. Returns undefined for
 * names that do not indicate a scheme, such as "internal" or "vpn", because access to such an entry
 * point might be restricted.
 */
export function schemeOfEntryPoint(name: string): Scheme | undefined {
  if (/^(http|web|web[-_]?insecure)$/i.test(name)) return 'http'
  return /^(https|web[-_]?secured?)$/i.test(name) ? 'https' : undefined
}
