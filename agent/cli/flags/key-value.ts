// Validates flags whose values are `key=value` pairs or addresses, such as labels, environment
// variables, hosts and name servers. Each function returns the value in the form that the API
// expects, or throws Docker's error message.

import { formatIp, parseIp } from '../../../core/base/address.ts'
import { withGoUnits } from '../../../core/base/time.ts'
import type { FilterValues } from '../api.ts'
import { invalid } from './invalid.ts'

/** A string split at the first separator. `isCut` is false if the separator does not occur. */
export interface Cut {
  readonly before: string
  readonly after: string
  readonly isCut: boolean
}

/** Splits a string at the first occurrence of the separator. */
export function cut(text: string, separator: string): Cut {
  const at = text.indexOf(separator)
  if (at < 0) return { before: text, after: '', isCut: false }
  return { before: text.slice(0, at), after: text.slice(at + separator.length), isCut: true }
}

/** Converts `key=value` strings to a record. If a key is repeated, its last value wins. */
export function recordOf(pairs: readonly string[]): Record<string, string> {
  const record: Record<string, string> = {}
  for (const pair of pairs) {
    const { before, after } = cut(pair, '=')
    record[before] = after
  }
  return record
}

/**
 * Validates a label. The key must not be empty or contain white space, and any value is allowed.
 */
export function checkLabel(text: string): string {
  const key = cut(text, '=').before.replace(/^[ \t]+/, '')
  if (key === '') throw invalid(`invalid label '${text}': empty name`)
  if (/[ \t]/.test(key)) throw invalid(`label '${key}' contains whitespaces`)
  return text
}

/** Validates an environment variable. `NAME` without a value takes its value from `env`. */
export function checkEnv(text: string, env: Readonly<Record<string, string | undefined>>): string {
  const { before, isCut } = cut(text, '=')
  if (before === '') throw invalid(`invalid environment variable: ${text}`)
  if (isCut) return text
  const value = env[before]
  return value === undefined ? text : `${before}=${value}`
}

/** Validates an IP address and returns its canonical form. */
export function checkIp(text: string): string {
  const ip = parseIp(text.trim())
  if (ip === undefined) throw invalid(`IP address is not correctly formatted: ${text}`)
  return formatIp(ip)
}

const domain =
  /^((?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])(?:\.(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9]))*)\.?\s*$/

/** Validates a DNS search domain. The value "." means no search domain. */
export function checkDnsSearch(text: string): string {
  const trimmed = text.replace(/^ +| +$/g, '')
  if (trimmed === '.') return trimmed
  const name = /[a-zA-Z]/.test(trimmed) ? domain.exec(trimmed)?.[1] : undefined
  if (name === undefined || name.length >= 255) throw invalid(`${trimmed} is not a valid domain`)
  return name
}

/** Validates a `host:ip` or `host=ip` mapping, and returns it as `host:ip`. */
export function checkExtraHost(text: string): string {
  const byEquals = cut(text, '=')
  const { before, after, isCut } = byEquals.isCut ? byEquals : cut(text, ':')
  if (!isCut || before === '' || before.includes(':')) {
    throw invalid(`bad format for add-host: ${JSON.stringify(text)}`)
  }
  const ip = after.replace(/^\[(.+)\]$/, '$1')
  if (ip !== 'host-gateway' && parseIp(ip.trim()) === undefined) {
    throw invalid(`invalid IP address in add-host: ${JSON.stringify(ip)}`)
  }
  return `${before}:${ip}`
}

/** Validates a user-defined resource of the form `name=value`. */
export function checkGenericResource(text: string): string {
  if (!text.includes('=')) {
    throw invalid(`invalid generic-resource format \`${text}\` expected \`name=value\``)
  }
  return text
}

/**
 * Parses a `name=value` filter and converts the name to lower case. Returns undefined for an empty
 * string.
 */
export function parseFilter(text: string): { name: string; value: string } | undefined {
  if (text === '') return undefined
  const { before, after, isCut } = cut(text, '=')
  if (!isCut) throw invalid('bad format of filter (expected name=value)')
  return { name: before.trim().toLowerCase(), value: after.trim() }
}

/** Converts --filter values to the API's filter format. */
export function filtersOf(texts: readonly string[]): FilterValues {
  const filters: Record<string, string[]> = {}
  for (const filter of texts.map(parseFilter)) {
    if (filter === undefined) continue
    const values = filters[filter.name] ?? []
    const value = filter.name === 'until' ? withGoUnits(filter.value) : filter.value
    filters[filter.name] = values.includes(value) ? values : [...values, value]
  }
  return filters
}
