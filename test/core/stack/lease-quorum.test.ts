// Tests the warning about leases in a cluster that cannot lose a manager.

import t from 'tap'
import { leaseQuorumWarnings } from '../../../core/stack/lease-quorum.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manager, viewOf } from '../status/objects.ts'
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
  const counts = [['n1'], ['n1', 'n2'], ['n1', 'n2', 'n3']].map((names) => {
    const view = viewOf(names.map((name) => manager(name)))
    return leaseQuorumWarnings(view, spec, undefined, {}).length
  })
  t.same(counts, [0, 1, 0])
})

t.test('managers without a vote neither silence nor cause a warning of the leader', async (t) => {
  const site = new Site().settle({ web: 'good:1' })
  const join = (number: number) =>
    site.cluster.submit({
      type: 'node.join',
      id: nodeIdOf(number),
      role: 'manager',
      keys: {
        worker: new Uint8Array(32).fill(number),
        manager: new Uint8Array(32).fill(number + 9),
      },
      address: `10.0.0.${number}`,
      managerAddress: `10.0.0.${number}:2377`,
      availability: 'active',
      stateLevel: 99,
    }).warnings
  t.match(join(7), [/with 2 managers/])
  t.same(join(8), [], 'a promotion that has just begun counts')
  const labels = { 'skep.on-disconnect': 'stop' }
  t.match(site.run(31).deploy({ web: { image: 'good:2', labels } }), [
    /the only manager fails.*promotion has not finished do not count: \w+, \w+\.$/,
  ])
  t.match(join(9), [/with 2 managers.*do not count/])
})
