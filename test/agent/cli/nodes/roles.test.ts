// Tests `node promote` and `node demote` with several nodes.

import t from 'tap'
import { evenManagersPrefix } from '../../../../core/object/node.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

const even = `${evenManagersPrefix} 2 managers is fragile.`
const behindNat = 'n2 is behind NAT.'

t.test('only the final number of managers causes a warning', async (t) => {
  const node = (ID: string, Role: string) => () => ({ body: { ID, Spec: { Role } } })
  const server = await startApiServer({
    'GET /nodes/n1': node('n1', 'manager'),
    'GET /nodes/n2': node('n2', 'worker'),
    'GET /nodes/n3': node('n3', 'worker'),
    'GET /nodes/absent': () => ({ status: 404, body: { message: 'node absent not found' } }),
    'POST /nodes/n2/update': () => ({ body: { Warnings: [behindNat, even] } }),
    'POST /nodes/n3/update': () => ({ body: { Warnings: [] } }),
  })
  t.teardown(server.close)
  for (const [names, expected] of [
    [['n2', 'n3'], [behindNat]],
    [['n2'], [behindNat, even]],
    [
      ['n2', 'n1'],
      [behindNat, even],
    ],
    [
      ['n2', 'absent'],
      [behindNat, even],
    ],
  ]) {
    const { err } = await run(['-H', server.host, 'node', 'promote', ...names])
    t.strictSame(err.match(/(?<=^WARNING: ).*/gm), expected, names.join(' '))
  }
})

t.test('the connected node is demoted last, and only if a manager remains', async (t) => {
  const managers = [{ ID: 'id1' }, { ID: 'id2' }, { ID: 'id3' }]
  const server = await startApiServer({
    'GET /info': () => ({ body: { Swarm: { NodeID: 'id1' } } }),
    'GET /nodes/n1': () => ({ body: { ID: 'id1', Spec: { Role: 'manager' } } }),
    'GET /nodes/n2': () => ({ body: { ID: 'id2', Spec: { Role: 'manager' } } }),
    'GET /nodes': () => ({ body: managers }),
    'POST /nodes/id1/update': () => ({ body: {} }),
    'POST /nodes/id2/update': () => ({ body: {} }),
  })
  t.teardown(server.close)
  const { out } = await run(['-H', server.host, 'node', 'demote', 'n1', 'n2'])
  t.strictSame(out.match(/n\d/g), ['n2', 'n1'])
  managers.pop()
  t.match(await run(['-H', server.host, 'node', 'demote', 'n1', 'n2']), {
    exitCode: 1,
    out: /^$/,
    err: /cannot demote all 2 managers/,
  })
})

t.test('managers without a vote are demoted before those that the quorum needs', async (t) => {
  const managers = [
    { ID: 'n1', ManagerStatus: { Reachability: 'reachable' } },
    { ID: 'n2', ManagerStatus: { Reachability: 'reachable' } },
    { ID: 'n3', ManagerStatus: { Reachability: 'unreachable' } },
    { ID: 'n4' },
  ]
  const routes = managers.flatMap((node) => [
    [`GET /nodes/${node.ID}`, () => ({ body: { ...node, Spec: { Role: 'manager' } } })],
    [`POST /nodes/${node.ID}/update`, () => ({ body: {} })],
  ])
  const server = await startApiServer({
    'GET /info': () => ({ body: { Swarm: { NodeID: 'n1' } } }),
    ...Object.fromEntries(routes),
    'GET /nodes': () => ({ body: managers }),
  })
  t.teardown(server.close)
  const { out } = await run(['-H', server.host, 'node', 'demote', 'n2', 'n3', 'n4'])
  t.strictSame(out.match(/n\d/g), ['n3', 'n4', 'n2'])
})
