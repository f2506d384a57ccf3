// Defines metrics and formats them for Prometheus (text format 0.0.4).
//
//   # HELP skep_ingress_connections_total Connections that clients made.
//   # TYPE skep_ingress_connections_total counter
//   skep_ingress_connections_total{service="web",port="8080"} 12
//
// A metric is plain data. agent/daemon/metrics.ts lists the node's metrics, and
// agent/api/skep/cluster-metrics.ts lists the cluster's.

export interface Metric {
  /**
   * The name starts with `skep_` and uses base units (seconds, bytes). A counter's name ends in
   * `_total`.
   */
  readonly name: string
  /** A one-sentence description. */
  readonly help: string
  readonly type: 'counter' | 'gauge'
  readonly samples: readonly Sample[]
}

export interface Sample {
  readonly labels?: Readonly<Record<string, string>>
  readonly value: number
}

/**
 * Describes a metric that is computed from a list of rows, such as nodes. Each row gives one
 * sample, unless `value` returns undefined for that row.
 */
export interface Column<Row> {
  readonly name: string
  readonly help: string
  readonly type: Metric['type']
  readonly labels?: Readonly<Record<string, string>>
  readonly value: (row: Row) => number | undefined
}

export const metricsContentType = 'text/plain; version=0.0.4; charset=utf-8'

/** Creates a metric with a single sample. */
export function single(metric: Omit<Metric, 'samples'>, value: number): Metric {
  return { ...metric, samples: [{ value }] }
}

/**
 * Builds metrics from a table, with one sample for each row and column. Columns with the same name
 * are merged into one metric, so their labels must differ.
 */
export function tabulate<Row>(
  columns: readonly Column<Row>[],
  rows: readonly { readonly labels: Readonly<Record<string, string>>; readonly row: Row }[],
): readonly Metric[] {
  const metrics = new Map<string, Metric>()
  for (const { name, help, type, labels, value } of columns) {
    const samples: readonly Sample[] = rows.flatMap((each) => {
      const usageValue = value(each.row)
      return usageValue === undefined
        ? []
        : [{ labels: { ...each.labels, ...labels }, value: usageValue }]
    })
    const known = metrics.get(name)
    metrics.set(name, {
      ...(known ?? { name, help, type }),
      samples: [...(known?.samples ?? []), ...samples],
    })
  }
  return [...metrics.values()]
}

/** Formats metrics as text, and omits metrics without samples. */
export function formatMetrics(metrics: readonly Metric[]): string {
  const parts = metrics.map(({ name, help, type, samples }) => {
    if (samples.length === 0) return ''
    const lines = samples.map(({ labels, value }) => `${name}${formatLabels(labels)} ${value}\n`)
    const text = help.replaceAll('\\', '\\\\').replaceAll('\n', '\\n')
    return `# HELP ${name} ${text}\n# TYPE ${name} ${type}\n${lines.join('')}`
  })
  return parts.join('')
}

function formatLabels(labels: Sample['labels'] = {}): string {
  const pairs = Object.entries(labels).map(([name, value]) => {
    const text = value.replaceAll('\\', '\\\\').replaceAll('"', '\\"').replaceAll('\n', '\\n')
    return `${name}="${text}"`
  })
  return pairs.length === 0 ? '' : `{${pairs.join(',')}}`
}
