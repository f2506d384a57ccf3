// Tests the fields that Skep adds to Docker's JSON for a node.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { serviceBody, startCluster } from './api.ts'

t.test('UnavailablePorts and DeafPorts list the same ports', async (t) => {
  const api = await startCluster()
  t.teardown(api.close)
  const [before] = await api.json('GET', '/nodes')
  t.notOk('UnavailablePorts' in before || 'DeafPorts' in before, 'both are absent by default')

  const EndpointSpec = { Ports: [{ TargetPort: 80, PublishedPort: 80 }] }
  await api.ask('POST', '/services/create', { ...serviceBody('web'), EndpointSpec })
  const node = present(api.backend.stale().view.get('node', before.ID), 'the node')
  const deafPorts = [{ port: 80, protocol: 'tcp', service: 'web', reason: 'in use' }] as const
  const description = { ...present(node.description, 'the description'), deafPorts }
  await api.backend.submit({
    type: 'node.describe',
    id: node.id,
    address: '127.0.0.1',
    description,
  })

  const [listed] = await api.json('GET', '/nodes')
  for (const shown of [listed, await api.json('GET', `/nodes/${node.id}`)]) {
    t.match(shown.UnavailablePorts, [{ Service: 'web', Reason: 'in use' }])
    t.strictSame(shown.DeafPorts, shown.UnavailablePorts)
  }
})
