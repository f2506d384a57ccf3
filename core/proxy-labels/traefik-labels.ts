// Groups one service's `traefik.*` labels by router, middleware and service. Label keys are
// case-insensitive.
//
//   traefik.http.routers.NAME.KEY       also middlewares and services; since v2
//   traefik[.SEGMENT].frontend.KEY      also port and protocol; v1

import type { CodedError } from '../base/error.ts'
import type { Labels } from '../object/meta.ts'
import { refusal, shown } from './claim.ts'

/**
 * Maps label keys to their values. Each key is in lower case and has its prefix, such as
 * "traefik.http.routers.NAME.", removed.
 */
export type Settings = ReadonlyMap<string, string>

export interface TraefikLabels {
  readonly routers: ReadonlyMap<string, Settings>
  readonly middlewares: ReadonlyMap<string, Settings>
  readonly services: ReadonlyMap<string, Settings>
  /**
   * The Traefik v1 labels, grouped by the SEGMENT in traefik.SEGMENT.KEY. The key '' holds the
   * labels without a segment.
   */
  readonly segments: ReadonlyMap<string, Settings>
  /** The titles of TCP and UDP routers, such as "TCP router db". */
  readonly otherRouters: ReadonlySet<string>
  /** True if the service has the label `traefik.enable`. */
  readonly isEnabled: boolean
  /** The value of `traefik.domain`, which replaces the domain in the default rule of Traefik v1. */
  readonly domain: string | undefined
  /** A problem that prevents all of the service's routers from being served. */
  readonly fault: CodedError | undefined
}

const segmentPattern = /^(?:(.+?)\.)??(port|protocol|(?:frontend|backend)\..+)$/

export function isTraefikLabel(label: string): boolean {
  return /^traefik\./i.test(label)
}

/**
 * Groups the Traefik labels. Returns undefined if there are none or if `traefik.enable` is false.
 */
export function sortTraefikLabels(labels: Labels): TraefikLabels | undefined {
  const { all, twice } = lowered(labels)
  const enable = all.get('enable') ?? 'true'
  if (all.size === 0 || parseBoolean(enable) === false) return undefined
  let fault = twice === undefined ? undefined : refusal(`label ${shown(twice)} is given twice`)
  if (parseBoolean(enable) === undefined) {
    fault = refusal(`traefik.enable must be true or false, not "${shown(enable)}"`)
  }
  const group = (): Map<string, Map<string, string>> => new Map()
  const groups = { routers: group(), middlewares: group(), services: group(), segments: group() }
  const put = (kind: keyof typeof groups, name: string, [key, value]: [string, string]): void =>
    void groups[kind].set(name, (groups[kind].get(name) ?? new Map()).set(key, value))
  const otherRouters = new Set<string>()
  for (const [key, value] of all) {
    const [top = '', kind, name = '', ...rest] = key.split('.')
    if (top === 'tcp' || top === 'udp') {
      if (kind === 'routers') otherRouters.add(`${top.toUpperCase()} router ${shown(name)}`)
    } else if (top !== 'http' || kind === 'frontend' || kind === 'port') {
      const [, segment = '', property] = segmentPattern.exec(key) ?? []
      if (property !== undefined) put('segments', segment, [property, value])
    } else if (kind === 'routers' || kind === 'middlewares' || kind === 'services') {
      put(kind, name, [rest.join('.'), value])
    } else if (kind !== 'serverstransports') {
      // An unknown label might be a misspelled access restriction, so none of the service's routers
      // are served. Traefik also ignores all labels of such a service.
      fault ??= refusal(`label traefik.${shown(key)} is not recognized`)
    }
  }
  return { ...groups, otherRouters, isEnabled: all.has('enable'), domain: all.get('domain'), fault }
}

function lowered(labels: Labels): { all: Settings; twice: string | undefined } {
  const all = new Map<string, string>()
  let twice: string | undefined
  for (const label of Object.keys(labels).sort()) {
    const [, key] = /^traefik\.(.+)$/s.exec(label.toLowerCase()) ?? []
    const value = (labels[label] ?? '').trim()
    if (key === undefined) continue
    if ((all.get(key) ?? value) !== value) twice ??= label
    all.set(key, value)
  }
  return { all, twice }
}

/** Returns the settings whose keys start with `prefix` and a dot, without that part of the keys. */
export function settingsBelow(settings: Settings, prefix: string): Settings {
  return new Map(
    [...settings]
      .filter(([key]) => key.startsWith(`${prefix}.`))
      .map(([key, value]) => [key.slice(prefix.length + 1), value]),
  )
}

/** Parses a boolean as Go's strconv.ParseBool does, but ignores case. */
export function parseBoolean(text: string | undefined): boolean | undefined {
  if (/^(1|t|true)$/i.test(text ?? '')) return true
  return /^(0|f|false)$/i.test(text ?? '') ? false : undefined
}

/**
 * Throws an error for the first key that does not match `known`. `owner` is the text with which the
 * error message identifies these settings, such as "middleware auth".
 */
export function allowOnly(settings: Settings, known: Pick<RegExp, 'test'>, owner: string): void {
  const key = [...settings.keys()].find((each) => !known.test(each))
  if (key !== undefined) throw refusal(`${owner} has ${shown(key)}, which is not supported`)
}
