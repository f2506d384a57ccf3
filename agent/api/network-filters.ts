// Implements Docker's network filters, so that a filter selects cluster networks by the same rules
// as the engine's networks.

import { CodedError } from '../../core/base/error.ts'
import { nsPerMs, parseTime, readDuration } from '../../core/base/time.ts'
import {
  checkFilters,
  matchesExactly,
  matchesLabels,
  type QueryFilters,
} from '../../core/store/query.ts'
import { clientPattern } from '../base/pattern.ts'

export interface FilteredNetwork {
  readonly id: string
  readonly name: string
  readonly driver: string
  readonly scope: string
  readonly type: 'custom' | 'builtin'
  readonly labels: Readonly<Record<string, string>>
  readonly isUsed: boolean
}

/** Throws `bad-request` with Docker's message for a filter that GET /networks does not support. */
export function checkNetworkFilters(filters: QueryFilters): void {
  checkFilters(filters, ['dangling', 'driver', 'id', 'label', 'name', 'scope', 'type'])
  const dangling = [...(filters.get('dangling') ?? [])]
  if (dangling.length > 1) {
    throw new CodedError('bad-request', 'got more than one value for filter key "dangling"')
  }
  if (dangling.some((value) => !['0', '1', 'true', 'false'].includes(value))) {
    throw new CodedError(
      'bad-request',
      'invalid value for filter \'dangling\', must be "true" (or "1"), or "false" (or "0")',
    )
  }
  for (const type of filters.get('type') ?? []) {
    if (type === 'custom' || type === 'builtin') continue
    throw new CodedError('bad-request', `invalid filter: 'type'='${type}'`)
  }
}

/** Reports whether the network matches the filters. */
export function matchesNetwork(filters: QueryFilters, network: FilteredNetwork): boolean {
  const { id, name, driver, scope, type, labels, isUsed } = network
  const dangling = [...(filters.get('dangling') ?? [])][0]
  const isDanglingOnly = dangling === 'true' || dangling === '1'
  return (
    matchesExactly(filters, 'driver', driver) &&
    matchesExactly(filters, 'scope', scope) &&
    matchesExactly(filters, 'type', type) &&
    matchesPattern(filters, 'name', name) &&
    matchesPattern(filters, 'id', id) &&
    matchesLabels(filters, 'label', labels) &&
    (dangling === undefined || isDanglingOnly !== isUsed)
  )
}

/**
 * Reports whether any value of the filter, used as a regular expression, matches part of the text.
 */
function matchesPattern(filters: QueryFilters, name: string, text: string): boolean {
  const values = filters.get(name)
  if (values === undefined || values.size === 0) return true
  // As in Docker, an invalid pattern matches nothing.
  return [...values].some((pattern) => clientPattern(pattern)?.test(text) === true)
}

/**
 * Returns the predicate for `network prune` and `container prune`. A matching object is older than
 * the `until` filter, has the labels given by the `label` filter, and lacks the labels given by the
 * `label!` filter.
 */
export function matchesPrune(
  filters: QueryFilters,
  nowMs: number,
): (network: {
  readonly createdAtMs: number
  readonly labels: Readonly<Record<string, string>>
}) => boolean {
  checkFilters(filters, ['label', 'label!', 'until'])
  const untils = [...(filters.get('until') ?? [])]
  if (untils.length > 1) {
    throw new CodedError('bad-request', 'more than one until filter specified')
  }
  const untilMs = untils[0] === undefined ? Infinity : readUntil(untils[0], nowMs)
  const isSpared = (labels: Readonly<Record<string, string>>): boolean =>
    (filters.get('label!')?.size ?? 0) > 0 && matchesLabels(filters, 'label!', labels)
  return ({ createdAtMs, labels }) =>
    createdAtMs < untilMs && matchesLabels(filters, 'label', labels) && !isSpared(labels)
}

/** Parses a timestamp, a Unix time in seconds, or a duration ("24h" means 24 hours ago). */
function readUntil(text: string, nowMs: number): number {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text) * 1_000
  const agoNs = readDuration(text)
  if (agoNs !== undefined) return nowMs - agoNs / nsPerMs
  const atMs = parseTime(text) ?? Date.parse(text)
  if (Number.isFinite(atMs)) return atMs
  throw new CodedError(
    'bad-request',
    `invalid value for until: ${text}: use a timestamp or a duration such as 24h`,
  )
}
