// Tests how a real ingress on loopback treats a service with node scope.

import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { PassThrough } from 'node:stream'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import { createIngress } from '../../../net/balance/ingress.ts'
import { defaultLimits } from '../../../net/balance/published-port.ts'
import { type ConnectorOptions, TaskConnector } from '../../../net/balance/task-connector.ts'
import { noMesh } from '../../support/web/web.ts'

const client = { address: '127.0.0.1', port: 40_000 }

t.test('clients that another node forwards are refused', async (t) => {
  const server = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const ingress = createIngress({ log: () => undefined, clock: systemClock, mesh: noMesh })
  t.teardown(() => Promise.all([ingress.close(), server.close()]))
  ingress.setListening(false)
  const task = { taskId: asId<TaskId>('web'), port: (server.address() as AddressInfo).port }
  const to = { ...task, client }
  for (const scope of ['cluster', 'node', 'cluster'] as const) {
    const backends = [{ ...task, address: '127.0.0.1' }]
    const common = { serviceName: 'web', policy: { ...defaultIngressPolicy, scope }, backends }
    ingress.setTable(
      (['tcp', 'udp'] as const).map((protocol) => ({ ...common, port: 8080, protocol })),
    )
    ingress.setHosts({ sites: [], upstreams: [{ ...common, key: 'web' }] })
    const ignore = (): void => undefined
    const results = await Promise.allSettled([
      ingress.carry(to, new PassThrough().on('error', ignore), ignore),
      Promise.try(() => ingress.carryDatagrams(to, { onMessage: ignore, onFailed: ignore })),
    ])
    for (const { status } of results) t.equal(status, scope === 'node' ? 'rejected' : 'fulfilled')
  }
})

t.test('a client does not wait if the node expects no task', async (t) => {
  const options = { limits: defaultLimits, mesh: noMesh, clock: systemClock }
  const connector = new TaskConnector(options as unknown as ConnectorOptions)
  t.teardown(() => connector.close())
  connector.policy = { ...defaultIngressPolicy, isFailingFast: true }
  const results: unknown[] = []
  connector.connect({ client }, (upstream) => results.push(upstream))
  t.strictSame(results, [undefined])
})
