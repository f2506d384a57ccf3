// Tests how commands list the nodes of a fleet, and select one of them.

import t from 'tap'
import { sampleTasks } from '../../../../agent/cli/stacks/stack-nodes.ts'
import { eachNodeLabel } from '../../../../core/object/node-scope.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const Nodes = [...'1234567'].map((at) => ({
  ID: `id${at}`,
  Name: `shop${at}`,
  State: at === '7' ? 'failed' : 'current',
  Revision: at === '7' ? 1 : 2,
}))
const fleet = { Nodes, Counts: { current: 6, failed: 1 } }
const server = await startApiServer({
  'GET /skep/stacks/shop/nodes': () => ({ body: fleet }),
  'GET /services/db': () => ({
    body: { ID: 's', Spec: { Name: 'db', Labels: { [eachNodeLabel]: 'true' } } },
  }),
  'GET /tasks/': () => ({ status: 404, body: { message: 'no such task' } }),
  'GET /tasks': () => ({
    body: [
      { ID: 't1', NodeID: 'id1', Status: { State: 'running' } },
      { ID: 't2', NodeID: 'id2', DesiredState: 'shutdown', Status: { State: 'orphaned' } },
    ],
  }),
  'GET /nodes': () => ({
    body: ['ready', 'down'].map((State, at) => ({
      ID: `id${at + 1}`,
      Description: { Hostname: 'box' },
      Status: { State },
    })),
  }),
})
t.teardown(server.close)

for (const [command, expected] of [
  ['stack nodes -q --filter state=failed shop', { out: /^id7\n$/ }],
  ['stack nodes --format {{.Name}} --filter revision=1 shop', { out: /^shop7\n$/ }],
  ['stack nodes --filter state=broken shop', { exitCode: 1, err: 'one of current, failed' }],
  ['stack nodes --filter colour=red shop', { exitCode: 1, err: 'use state, name or revision' }],
  ['exec db true', { exitCode: 1, err: 'db.id1 and db.id2' }],
  ['logs db.box', { exitCode: 1, err: 'db.id1 and db.id2' }],
  ['exec db.id2 true', { exitCode: 1, err: 'node box is down' }],
  ['logs db.id2', { exitCode: 1, err: 'node box is down' }],
]) {
  t.test(`${command} prints ${expected.out ?? expected.err}`, async (t) => {
    t.match(await run(['-H', server.host, ...command.split(' ')]), expected)
  })
}

t.test('a shortened list of tasks includes the failed node', async (t) => {
  const shown = sampleTasks(
    fleet,
    Nodes.map(({ ID }) => ({ NodeID: ID })),
  )
  t.same(
    shown.map(({ NodeID }) => NodeID),
    ['id1', 'id2', 'id3', 'id4', 'id7'],
  )
})
