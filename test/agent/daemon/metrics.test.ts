// Tests the Prometheus text format and the metrics of published ports.

import t from 'tap'
import { formatMetrics } from '../../../agent/base/metrics.ts'
import { portMetrics } from '../../../agent/daemon/metrics.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import type { PortReport } from '../../../core/object/port-report.ts'

t.test('a metric has a help line, a type line and one line for each sample', async (t) => {
  const text = formatMetrics([
    {
      name: 'a_total',
      help: 'All a\\b.\nReally.',
      type: 'counter',
      samples: [{ value: 3 }, { labels: { name: 'say "hi"\n', x: '1' }, value: 0.5 }],
    },
    { name: 'none', help: 'Nothing.', type: 'gauge', samples: [] },
  ])
  t.equal(
    text,
    '# HELP a_total All a\\\\b.\\nReally.\n# TYPE a_total counter\na_total 3\n' +
      'a_total{name="say \\"hi\\"\\n",x="1"} 0.5\n',
  )
})

const report: PortReport = {
  port: 8080,
  protocol: 'tcp',
  serviceName: 'web',
  state: 'listening',
  connections: 2,
  refused: 1,
  totals: {
    connections: 10,
    carried: 4,
    bytesIn: 100,
    bytesOut: 900,
    servedBytesIn: 60,
    servedBytesOut: 500,
    failures: 3,
    retries: 2,
  },
  backends: [
    {
      taskId: asId<TaskId>('t1'),
      place: '172.17.0.2',
      isHere: true,
      isLeaving: false,
      connections: 1,
      connectionsTotal: 7,
      carried: 4,
      bytesIn: 60,
      bytesOut: 500,
      failures: 3,
    },
  ],
}

t.test('each port and each task has samples, and each metric has one help line', async (t) => {
  const lines = formatMetrics(portMetrics([report])).split('\n')
  const port = 'service="web",port="8080",protocol="tcp"'
  for (const line of [
    `skep_ingress_listening{${port}} 1`,
    `skep_ingress_connections_total{${port}} 6`,
    `skep_ingress_forwarded_connections_total{${port}} 4`,
    `skep_ingress_carried_connections_total{${port}} 4`,
    `skep_ingress_bytes_total{${port},direction="out"} 900`,
    `skep_ingress_retries_total{${port}} 2`,
    `skep_ingress_task_connections_total{${port},task="t1",place="172.17.0.2"} 7`,
    `skep_ingress_task_failures_total{${port},task="t1",place="172.17.0.2"} 3`,
  ]) {
    t.ok(lines.includes(line), line)
  }
  const names = lines.filter((line) => line.startsWith('# TYPE'))
  t.equal(new Set(names).size, names.length)
  t.ok(lines.filter((line) => line.startsWith('# HELP')).every((line) => line.endsWith('.')))
})
