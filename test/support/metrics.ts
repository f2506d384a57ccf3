// Parses the metrics that docs/metrics.md documents and the metrics that the agent serves, and
// validates them with promtool.

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { isInPath, useOwnPrograms } from '../../scripts/lab/packages.ts'

useOwnPrograms()
export const hasPromtool: boolean = isInPath('promtool')

/** Returns the problems that `promtool check metrics` reports, or '' if there are none. */
export function lintMetrics(text: string): string {
  const { status, stdout, stderr } = spawnSync('promtool', ['check', 'metrics'], { input: text })
  return status === 0 ? '' : `code ${status}: ${stdout}${stderr}`
}

/** Maps each metric's name to its type and sorted label names, such as "gauge kind subject". */
export type MetricShapes = Record<string, string>

export function documentedMetrics(): MetricShapes {
  const text = readFileSync(join(import.meta.dirname, '../../docs/metrics.md'), 'utf8')
  const rows = [...text.matchAll(/^\| `(\w+)` \| (\w+) \|([^|]*)\|/gm)]
  return Object.fromEntries(
    rows.map(([, name, type = '', labels = '']) => [name, shape(type, labels.match(/\w+/g) ?? [])]),
  )
}

/**
 * Returns the metrics in a response. The label `instance` is omitted, because the manual documents
 * it once for all metrics.
 */
export function servedMetrics(text: string): MetricShapes {
  const heads = [...text.matchAll(/^# TYPE (\w+) (\w+)$/gm)]
  return Object.fromEntries(
    heads.map(([, name, type = '']) => {
      const lines = text.match(new RegExp(`^${name}\\{.*`, 'gm'))?.join('') ?? ''
      const labels = [...lines.matchAll(/(\w+)="(?:[^"\\]|\\.)*"/g)].map(([, label = '']) => label)
      return [
        name,
        shape(
          type,
          labels.filter((label) => label !== 'instance'),
        ),
      ]
    }),
  )
}

function shape(type: string, labels: readonly string[]): string {
  return [type, ...[...new Set(labels)].sort()].join(' ')
}
