// Metrics as docs/metrics.md lists them and as a text has them, and Prometheus' own judge of such a text.

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { isInPath, useOwnPrograms } from '../../scripts/lab/packages.ts'

useOwnPrograms()
export const hasPromtool: boolean = isInPath('promtool')

/** What `promtool check metrics` finds wrong; '' if nothing. */
export function lintMetrics(text: string): string {
  const { status, stdout, stderr } = spawnSync('promtool', ['check', 'metrics'], { input: text })
  return status === 0 ? '' : `code ${status}: ${stdout}${stderr}`
}

/** Name -> its type and the names of its labels, sorted: "gauge kind subject". */
export type MetricShapes = Record<string, string>

export function documentedMetrics(): MetricShapes {
  const text = readFileSync(join(import.meta.dirname, '../../docs/metrics.md'), 'utf8')
  const rows = [...text.matchAll(/^\| `(\w+)` \| (\w+) \|([^|]*)\|/gm)]
  return Object.fromEntries(
    rows.map(([, name, type = '', labels = '']) => [name, shape(type, labels.match(/\w+/g) ?? [])]),
  )
}

/** Without `instance`, which the manual names once for all. */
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
