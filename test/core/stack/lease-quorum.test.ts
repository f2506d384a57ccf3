// Tests the warning about leases in a cluster that cannot lose a manager.

import t from 'tap'
import { leaseQuorumWarnings } from '../../../core/stack/lease-quorum.ts'
import { Site } from './support/site.ts'

t.test('only the deployment that introduces a lease warns', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const labels = { 'skep.on-disconnect': 'stop' }
  const deploy = (image: string) =>
    site.run(30).deploy({ web: { image, labels }, db: { image, labels } })
  t.match(site.propose({ web: { labels } }).plan.warnings, [/the only manager fails/], 'a preview')
  t.match(deploy('good:2'), [/the only manager fails/, /the only manager fails/])
  t.same(deploy('good:3'), [])
})

t.test('a single node and three managers need no warning', async (t) => {
  const spec = { name: 'db', labels: { 'skep.volume.failover': '5m' } }
  const counts = [1, 2, 3].map((count) => {
    const view = { all: () => Array(count).fill({ spec: { role: 'manager' } }) }
    return leaseQuorumWarnings(view, spec).length
  })
  t.same(counts, [0, 1, 0])
})
