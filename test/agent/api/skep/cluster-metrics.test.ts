// Tests which node exports the cluster metrics, their values, and that the manual and promtool
// agree with them.

import t from 'tap'
import { clusterMetrics } from '../../../../agent/api/skep/cluster-metrics.ts'
import { formatMetrics } from '../../../../agent/base/metrics.ts'
import { nodeMetrics } from '../../../../agent/daemon/metrics.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { eachNodeLabel } from '../../../../core/object/node-scope.ts'
import {
  documentedMetrics,
  hasPromtool,
  lintMetrics,
  servedMetrics,
} from '../../../support/metrics.ts'
import { serviceBody } from '../api.ts'
import { HostCluster, issuedEnd } from './host-support.ts'

const cluster = await HostCluster.start()
const { api, nodeId } = cluster
const { backend } = api
t.teardown(api.close)
await cluster.create('web', 'shop.example.com,new.example.com')
await cluster.sign()
await cluster.issue('shop.example.com')
await api.ask('POST', '/services/create', { ...serviceBody('dns'), Mode: { Global: {} } })
const view = () => backend.stale().view
const name = view().get('node', nodeId)?.description?.hostname

const totals = {
  cpuSeconds: 1.5,
  memoryBytes: 2,
  receivedBytes: 3,
  sentBytes: 4,
  readBytes: 5,
  writtenBytes: 6,
  nodeId,
  node: name,
}
const counters = {
  nodes: [{ ...totals, cpus: 4, memoryTotalBytes: 8, diskUsedBytes: 1, diskTotalBytes: 9 }],
  slots: [
    { ...totals, service: 'web', slot: 1 },
    { service: 'dns', slot: 0, nodeId, node: name, cpuSeconds: 7 },
  ],
  missed: [],
}
backend.usage = async () => ({ counters: async () => counters })

/** Returns the sample lines without the `instance` label. */
async function scrape(): Promise<readonly string[]> {
  const { body } = await api.ask('GET', '/skep/metrics?scope=cluster')
  const lines = body.split('\n').filter((line) => /^\w/.test(line))
  return lines.map((line) => line.replace(new RegExp(`instance="${view().cluster()?.id}",?`), ''))
}

t.test('nodes, services, slots and certificates have metrics', async (t) => {
  const lines = await scrape()
  for (const line of [
    `skep_node_up{node="${name}"} 1`,
    `skep_node_usage_up{node="${name}"} 1`,
    `skep_node_figures_up{node="${name}"} 1`,
    `skep_node_info{node="${name}",role="manager",availability="active"} 1`,
    'skep_service_replicas_desired{service="web"} 1',
    'skep_service_replicas_running{service="dns"} 1',
    `skep_slot_restarts_total{service="dns",slot="0",node="${name}"} 0`,
    `skep_slot_cpu_seconds_total{service="web",slot="1",node="${name}"} 1.5`,
    `skep_slot_network_bytes_total{service="web",slot="1",node="${name}",direction="out"} 4`,
  ]) {
    t.ok(lines.includes(line), line)
  }
  t.notMatch(
    lines.join('\n'),
    'skep_slot_memory_bytes{service="dns"',
    'an untracked value is omitted',
  )
  t.same(
    lines.filter((line) => line.startsWith('skep_certificate')),
    [
      `skep_certificate_expiry_timestamp_seconds{host="shop.example.com",source="authority"} ${Date.parse(issuedEnd) / 1000}`,
    ],
  )
})

t.test('a restart is counted and does not create a new series', async (t) => {
  const series = (lines: readonly string[]) => lines.map((line) => line.replace(/ \S+$/, ''))
  const before = await scrape()
  const { id, status } = view()
    .all('task')
    .find(({ serviceName }) => serviceName === 'web')
  const reports = [{ id, status: { ...status, state: 'failed', error: 'non-zero exit (1)' } }]
  await backend.submit({ type: 'tasks.report', nodeId, reports })
  const after = await scrape()
  t.ok(after.includes('skep_slot_restarts_total{service="web",slot="1"} 1'))
  t.same(series(after).sort(), series(before).sort())
})

t.test('only a leader that is confirmed by a quorum exports the cluster metrics', async (t) => {
  backend.failure = new CodedError('no-leader', 'no leader')
  t.match(await api.ask('GET', '/skep/metrics?scope=cluster'), { status: 200, body: /^$/ })
  backend.failure = undefined
  const { managerStatus } = backend
  backend.managerStatus = (id) => ({ ...managerStatus(id), isLeader: false })
  t.same(await scrape(), [])
  backend.managerStatus = managerStatus
  t.equal((await api.ask('GET', '/skep/metrics')).body, '')
  t.match(await api.ask('GET', '/skep/metrics?scope=all'), { status: 400, body: /node or cluster/ })
})

/**
 * Returns a sample of every metric, including two nodes with the same name, two conditions with
 * the same subject, a floating address, an upgrade and a volume with a copy and a backup.
 */
function allMetrics(target = 'RESTIC_REPOSITORY=sftp:nas:/b\nRESTIC_PASSWORD=pw'): string {
  const [node] = view().all('node')
  const address = '10.99.0.200'
  const description = { ...node.description, floating: [{ address, state: 'holding' }] }
  const twins = [node, { ...node, id: 'twin'.padEnd(25, '0'), description }]
  const floatingAddresses = [{ address, constraints: [] }]
  const upgrade = { serial: 1, files: [], results: {}, replacements: {} }
  const backup = { succeededAtMs: 5_000, error: 'the target is full' }
  const backups = [{ name: 'data', backup, verify: { error: 'unhealthy' }, sizeBytes: 7 }]
  const copies = [{ nodeId: twins[1].id, cutAtMs: 9_500 }]
  const group = { names: ['data'], primaryId: node.id, copies, backups }
  const labels = { 'com.docker.stack.namespace': 'shop', [eachNodeLabel]: 'true' }
  const service = view()
    .all('service')
    .map((each) => ({
      ...each,
      spec: { ...each.spec, labels: { ...each.spec.labels, ...labels } },
    }))
  const all = (kind) =>
    ({ node: twins, service, 'volume-group': [group] })[kind] ?? view().all(kind)
  const extended = {
    ...view(),
    all,
    groupsOfNode: () => [group],
    named: () => ({ createdAtMs: 0, spec: { data: Buffer.from(target) } }),
    get: (kind, id) => (kind === 'upgrade' ? upgrade : view().get(kind, id)),
    cluster: () => ({ ...view().cluster(), floatingAddresses, stateBackup: backup }),
  }
  const port = { kind: 'port', subject: 'a "name"\n\\', follows: [] }
  const conditions = { conditions: [port, port], moreCount: 0 }
  const counts = { connections: 1, carried: 0, bytesIn: 1, bytesOut: 1, failures: 0 }
  const sums = { ...counts, servedBytesIn: 1, servedBytesOut: 1, retries: 0 }
  const backends = [{ ...counts, connectionsTotal: 1, taskId: 't1', place: '172.17.0.2' }]
  return formatMetrics([
    ...nodeMetrics({
      longestPauseMs: 0,
      traffic: { cpuMs: 1, residentBytes: 1 },
      ports: [{ port: 80, protocol: 'tcp', serviceName: 'web', totals: sums, backends }],
      hosts: [{ serviceName: 'web', answers: [], totals: [sums] }],
      overflows: [{ port: 80, refused: 1, evicted: 1 }],
    }),
    ...clusterMetrics(extended, { counters, conditions, nowMs: Date.now() }),
  ])
}

t.test('the manual lists every metric with its type and labels, and no other', async (t) => {
  t.strictSame(documentedMetrics(), servedMetrics(allMetrics()))
})

t.test('a fleet has a count for each state, also if it is zero', async (t) => {
  t.match(allMetrics(), /^skep_stack_nodes.*stack="shop",state="failed"\} 0$/m)
  t.match(allMetrics(), /^skep_stack_nodes.*stack="shop",state="current"\} 1$/m)
})

t.test('the metrics of a volume give the times of its copy and its backups', async (t) => {
  const samples = [...allMetrics().matchAll(/^skep_volume_(\w+)\{.*volume="data".* (\d+)$/gm)]
  t.strictSame(Object.fromEntries(samples.map(([, name, value]) => [name, Number(value)])), {
    copy_timestamp_seconds: 9,
    backup_timestamp_seconds: 5,
    backup_failed: 1,
    backup_size_bytes: 7,
    verify_timestamp_seconds: 0,
  })
})

t.test('no series is exported twice', async (t) => {
  const series = allMetrics().match(/^\w.*(?= \S+$)/gm) ?? []
  t.equal(new Set(series).size, series.length)
  t.equal(series.filter((one) => one.startsWith('skep_node_up')).length, 2)
})

t.test('promtool accepts all metrics', { skip: !hasPromtool && 'no promtool' }, async (t) => {
  t.equal(lintMetrics(allMetrics()), '')
  t.match(
    lintMetrics('# HELP a A.\n# TYPE a counter\na 1\n'),
    /_total/,
    'promtool does detect an invalid metric',
  )
})

t.test('a backup at an unusable target has no time', async (t) => {
  const times = (text: string) => text.match(/(?<=^skep_\w+_backup_timestamp_seconds.* )\d+$/gm)
  t.strictSame(times(allMetrics()), ['5', '5'])
  t.strictSame(times(allMetrics('invalid')), ['0', '0'])
})
