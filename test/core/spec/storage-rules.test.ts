// Tests the validation and the meaning of the labels for copies and backups.

import t from 'tap'
import type { ServiceSpec } from '../../../core/object/service.ts'
import {
  backupPolicyOf,
  repositoryName,
  storagePolicyOf,
} from '../../../core/object/volume/storage-labels.ts'
import { checkServiceLabels } from '../../../core/spec/own-labels.ts'

function problemsOf(labels: ServiceSpec['labels'], other: Partial<ServiceSpec> = {}): string {
  const container = {
    image: 'pg',
    mounts: [{ type: 'volume', source: 'data', target: '/data' }],
  } as const
  const task = { container, networks: [], forceUpdate: 0 }
  const spec = {
    name: 'pg',
    labels,
    mode: { type: 'replicated', replicas: 1 },
    task,
    ...other,
  } as const
  return [...checkServiceLabels(spec)].map(({ message }) => message).join('\n')
}

t.test('valid storage labels are accepted and parsed', async (t) => {
  const labels = {
    'skep.volume.copies': '3',
    'skep.volume.interval': '30s',
    'skep.volume.failover': '5m',
    'skep.volume.pause': 'stop',
    'skep.backup.schedule': '0 3 * * *',
    'skep.backup.target': 'offsite',
    'skep.backup.keep': '3 24h,2y',
    'skep.backup.command': 'pg_dumpall',
    'skep.backup.verify': '@weekly',
  }
  t.equal(problemsOf(labels), '')
  t.same(storagePolicyOf(labels), {
    copies: 3,
    intervalMs: 30_000,
    failoverMs: 300_000,
    pause: { type: 'stop' },
  })
  t.same(backupPolicyOf(labels).keep, {
    last: 3,
    hourly: 24,
    daily: 0,
    weekly: 0,
    monthly: 0,
    yearly: 2,
  })
  const empty = Object.fromEntries(Object.keys(labels).map((label) => [label, '']))
  t.same(storagePolicyOf(empty), { copies: 1, pause: { type: 'freeze', limitMs: 1_000 } })
  t.same(backupPolicyOf(empty), {
    targetName: 'backup',
    keep: { last: 0, hourly: 0, daily: 7, weekly: 4, monthly: 6, yearly: 0 },
  })
})

t.test('invalid storage labels are refused with the reason', async (t) => {
  const cases = [
    ['skep.volume.copies', '4', /from 1 to 3/],
    ['skep.volume.copies', '2.0', /from 1 to 3/],
    ['skep.volume.interval', 'fast', /is not a duration/],
    ['skep.volume.interval', '2d', /from 1s to 24h/],
    ['skep.volume.interval', '0s', /from 1s to 24h/],
    ['skep.volume.failover', '5m', /without skep.volume.copies=2/],
    ['skep.volume.pause', '1h', /from 10ms to 10m/],
    ['skep.backup.schedule', '0 3 30 2 *', /does not exist/],
    ['skep.backup.target', 's3://bucket', /name of the secret/],
    ['skep.backup.keep', '0', /how many backups/],
    ['skep.backup.keep', '7d 3d', /only once/],
    ['skep.backup.verify', '@weekly', /without skep.backup.schedule/],
  ] as const
  for (const [label, value, pattern] of cases) t.match(problemsOf({ [label]: value }), pattern)
  const copies = { 'skep.volume.copies': '2' }
  t.match(problemsOf(copies, { mode: { type: 'global' } }), /cannot have copies/)
  t.match(
    problemsOf(copies, { task: { container: { image: 'web' }, networks: [], forceUpdate: 0 } }),
    /no named volume/,
  )
})

t.test('each volume has its own repository, whose name is one path component', async (t) => {
  t.equal(repositoryName('shop_pg-data.1', 'n1.example'), 'shop_pg-data.1@n1.example')
  t.equal(repositoryName('/srv/my_app'), '_dir_srv_my=5f=app')
  const names = ['/a/b', '/a_b', '/a=5f=b', '_dir_a_b', '/cluster', '_cluster', 'a@b', '..', '/ä']
  const all = [
    ...names.map((name) => repositoryName(name)),
    repositoryName('a', 'b'),
    repositoryName('a', '../..'),
  ]
  t.equal(new Set([...all, '_cluster']).size, all.length + 1)
  for (const name of all) t.match(name, /^[^.][\w.@=-]*$/)
})
