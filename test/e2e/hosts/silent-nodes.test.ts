// Tests that routing by host name stops using its open connections to a node that is silent.

import { once } from 'node:events'
import { Agent } from 'node:http'
import { connect } from 'node:net'
import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { echoOf, echoTask, noMesh, openWeb, shop, until } from '../../support/web/web.ts'

t.test('a client with an open connection leaves the task of a silent node', async (t) => {
  const silentIds = new Set<NodeId>()
  const web = await openWeb(t, {
    mesh: {
      ...noMesh,
      silentNodes: silentIds,
      connect: async ({ port }) => {
        const socket = connect({ host: '127.0.0.1', port, allowHalfOpen: true })
        await once(socket, 'connect')
        return socket
      },
    },
  })
  const { taskId, port } = await echoTask(t, 'far')
  const far = { taskId, port, nodeId: asId<NodeId>('n2') }
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const askTask = async (): Promise<string> =>
    echoOf(await web.ask('http://shop.test/', { agent })).task
  await web.serve(shop([far]))
  t.equal(await askTask(), 'far')
  await web.serve(shop([far, await echoTask(t, 'near')]))
  t.equal(await askTask(), 'far')
  silentIds.add(far.nodeId)
  await until('the requests go to the other task', async () => (await askTask()) === 'near')
})
