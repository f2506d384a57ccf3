// Tests the routes that ask all nodes, in a cluster with many absent nodes.

import t from 'tap'
import { nodesMax } from '../../../agent/api/skep/placement.ts'
import { serviceBody, startCluster } from './api.ts'

t.test('the nodes whose logs are missing share one short warning', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  for (const follow of [0, 1]) {
    await api.ask('POST', '/services/create', serviceBody('web'))
    api.backend.logs = async function* ([taskId], _options, { onMissed }) {
      for (let at = 10; at < 50; at++) onMissed({ taskId, nodeId: `box${at}`, reason: 'down' })
      await api.ask('DELETE', '/services/web')
      yield []
    }
    const { body } = await api.ask('GET', `/services/web/logs?stderr=1&follow=${follow}`)
    t.same(body.match(/reasons: .*/g), [
      'reasons: nodes box10, box11, box12 and 37 others are not available',
    ])
  }
})

t.test('absent nodes do not displace a present one from the search for paths', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const [{ description }] = (await api.backend.read()).all('node')
  for (let at = 0; at <= nodesMax; at++) {
    const [id, address, keys] = [`box${at}`, '127.0.0.1', { worker: new Uint8Array(32) }]
    await api.backend.submit({
      type: 'node.join',
      id,
      address,
      keys,
      role: 'worker',
      availability: 'active',
    })
    await api.backend.submit({ type: 'node.describe', id, address, description })
    if (at < nodesMax)
      await api.backend.submit({ type: 'node.state', id, state: 'down', message: '' })
  }
  const { Nodes } = await api.json('POST', '/skep/paths/find', {
    Services: [serviceBody('web')],
    Paths: [],
  })
  t.equal(Nodes[1].ID, `box${nodesMax}`)
})
