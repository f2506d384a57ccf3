// Contains the helpers that all `inspect --pretty` commands share. The helpers read the --pretty
// flag and format labels and times.

import { exitError } from '../command.ts'
import type { FlagValues } from '../flags/flags.ts'
import { formatGoTime } from './go-time.ts'

/**
 * Returns the requested `inspect` format: 'pretty', 'json', a template, or '' for indented JSON.
 */
export function inspectFormat(flags: FlagValues): string {
  const format = flags.isOn('pretty') ? 'pretty' : flags.text('format')
  if (!format.startsWith('pretty') || format === 'pretty') return format
  throw exitError('cannot supply extra formatting options to the pretty template', 1)
}

/**
 * Formats labels under a title, one per line and sorted by key. Returns an empty string if there
 * are no labels.
 */
export function formatLabelRows(
  title: string,
  labels: Readonly<Record<string, string>> | null | undefined,
): string {
  const rows = Object.entries(labels ?? {})
    .toSorted(([one], [other]) => (one < other ? -1 : 1))
    .map(([key, value]) => `\n - ${key}${value === '' ? '' : `=${value}`}`)
  return rows.length === 0 ? '' : `\n${title}:${rows.join('')}`
}

/** Formats a time in Go's default layout, in lower case as Docker shows it. */
export function formatPrettyTime(time: string | undefined): string {
  return formatGoTime(time ?? '').toLowerCase()
}
