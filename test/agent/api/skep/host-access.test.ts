// Tests the checks of the route to a node's host. test/e2e/cluster/host-access.test.ts tests its connections.

import t from 'tap'
import { enterHost } from '../../../../agent/api/skep/host-access.ts'
import { cluster, viewOf, worker } from '../../../core/status/objects.ts'

function enter(author: object, query = ''): Promise<void> {
  const backend = {
    stale: () => ({ view: viewOf([cluster(), worker('a')]), ageMs: 0 }),
    openHost: () => Promise.reject(new Error('opened')),
  }
  const request = { url: `/skep/nodes/a/host${query}` }
  const client = { socket: { once: () => undefined } }
  return enterHost(
    { backend, access: { author }, log: () => undefined },
    { id: 'a', request, client },
  )
}

t.test("an administrator's key reaches a host, but not through the web UI", async (t) => {
  await t.rejects(enter({ type: 'key', name: 'root' }), /opened/)
  await t.rejects(enter({ type: 'key', name: 'root', isWebSession: true }), { code: 'forbidden' })
})

t.test('an address needs a host and a port', async (t) => {
  for (const address of ['', 'printer', ':80', 'printer:0', 'printer:65536'])
    await t.rejects(enter({ type: 'key' }, `?address=${address}`), { code: 'bad-request' })
})
