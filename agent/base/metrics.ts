// Metrics: figures as Prometheus reads them (text format 0.0.4).
//
//   # HELP skep_ingress_connections_total Connections that clients made.
//   # TYPE skep_ingress_connections_total counter
//   skep_ingress_connections_total{service="web",port="8080"} 12
//
// A metric is plain data. Whoever has figures makes a list of them; agent/daemon/metrics.ts has those of a node,
// agent/api/skep/cluster-metrics.ts those of the cluster.

export interface Metric {
  /** `skep_...`; a counter ends in `_total`, and units are whole: seconds, bytes. */
  readonly name: string
  /** One sentence. */
  readonly help: string
  readonly type: 'counter' | 'gauge'
  readonly samples: readonly Sample[]
}

export interface Sample {
  readonly labels?: Readonly<Record<string, string>>
  readonly value: number
}

/** One figure of each row; undefined where a row has none. */
export interface Column<Row> {
  readonly name: string
  readonly help: string
  readonly type: Metric['type']
  readonly labels?: Readonly<Record<string, string>>
  readonly value: (row: Row) => number | undefined
}

export const metricsContentType = 'text/plain; version=0.0.4; charset=utf-8'

/** A metric with one figure. */
export function single(metric: Omit<Metric, 'samples'>, value: number): Metric {
  return { ...metric, samples: [{ value }] }
}

/** One metric for each name; columns of one name differ by their labels. */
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

/** The text of all; what has no samples is left out. */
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
