// Parses the flags that set a task's limits and placement: --ulimit, --placement-pref and
// --generic-resource.

import type { GenericResourceJson, PlacementPreferenceJson, UlimitJson } from '../api-json.ts'
import { invalid } from './invalid.ts'
import { cut } from './key-value.ts'
import { parseInt64 } from './number.ts'

const ulimitNames = [
  'core',
  'cpu',
  'data',
  'fsize',
  'locks',
  'memlock',
  'msgqueue',
  'nice',
  'nofile',
  'nproc',
  'rss',
  'rtprio',
  'rttime',
  'sigpending',
  'stack',
]

/** Parses `name=soft[:hard]`. A limit of -1 means unlimited. */
export function parseUlimit(text: string): UlimitJson {
  const { before: name, after, isCut } = cut(text, '=')
  if (!isCut) throw invalid(`invalid ulimit argument: ${text}`)
  if (!ulimitNames.includes(name)) throw invalid(`invalid ulimit type: ${name}`)
  const limits = after.split(':')
  if (limits.length > 2) {
    throw invalid(
      `too many limit value arguments - ${after}, can only have up to two, \`soft[:hard]\``,
    )
  }
  const [hard, soft] = [limits[1] ?? limits[0], limits[0]].map((limit) =>
    parseInt64(limit ?? '', { base: 10, bits: 64 }),
  ) as [number, number]
  const order = 'ulimit soft limit must be less than or equal to hard limit'
  if (hard !== -1 && soft === -1) throw invalid(`${order}: soft: -1 (unlimited), hard: ${hard}`)
  if (hard !== -1 && soft > hard) throw invalid(`${order}: ${soft} > ${hard}`)
  return { Name: name, Hard: hard, Soft: soft }
}

/** Parses a placement preference such as `spread=node.labels.zone`. */
export function parsePlacementPreference(text: string): PlacementPreferenceJson {
  const { before, after, isCut } = cut(text, '=')
  if (!isCut || before === '') {
    throw invalid('placement preference must be of the format "<strategy>=<arg>"')
  }
  if (before !== 'spread') {
    throw invalid(`unsupported placement preference ${before} (only spread is supported)`)
  }
  return { Spread: { SpreadDescriptor: after } }
}

/**
 * Parses all --generic-resource values of a service. Only discrete resources such as `gpu=2` are
 * allowed.
 */
export function parseGenericResources(texts: readonly string[]): readonly GenericResourceJson[] {
  const counts = new Map<string, string[]>()
  for (const text of texts) {
    const { before: kind, after: value } = cut(text, '=')
    counts.set(kind, [...(counts.get(kind) ?? []), value])
  }
  return [...counts].map(([kind, values]) => {
    const only = values.length === 1 ? (values[0] ?? '') : ''
    if (/^[-+]?\d+$/.test(only)) {
      return {
        DiscreteResourceSpec: { Kind: kind, Value: parseInt64(only, { base: 10, bits: 64 }) },
      }
    }
    throw invalid(
      `invalid generic-resource request \`${kind}=${values[0]}\`, Named Generic Resources is not supported for service create or update`,
    )
  })
}
