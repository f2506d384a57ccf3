// Tests which clients a published port accepts, and which connections it closes when it is full.

import t from 'tap'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import type { ClientFlow } from '../../../net/balance/backend.ts'
import { ClientAdmission } from '../../../net/balance/client-admission.ts'
import { Descriptors } from '../../../net/balance/descriptors.ts'
import { defaultLimits } from '../../../net/balance/published-port.ts'

function open(
  { portMax = 10, openFilesMax = 1_000 } = {},
  silentFlows: readonly ClientFlow[] = [],
): ClientAdmission {
  const clock = { nowMs: () => 60_000, sleep: async () => undefined }
  const limits = { ...defaultLimits, connectionsPerPortMax: portMax }
  const descriptors = new Descriptors(openFilesMax)
  return new ClientAdmission({ clock, limits, descriptors }, () => silentFlows)
}

t.test('a full port rejects clients until one disconnects', async (t) => {
  const admission = open({ portMax: 2 })
  t.same(
    ['192.0.2.1', '192.0.2.2', '192.0.2.3'].map((address) => admission.admit(address)),
    [true, true, false],
  )
  admission.dismiss('192.0.2.1')
  t.ok(admission.admit('192.0.2.3'))
  t.match(admission, { count: 2, refused: 1 })
})

t.test('the limit per address applies to all clients except trusted load balancers', async (t) => {
  const admission = open()
  const trustedProxies = ['192.0.2.9/32']
  admission.setPolicy({ ...defaultIngressPolicy, clientConnectionsMax: 1, trustedProxies })
  t.ok(admission.admit('192.0.2.1'))
  t.notOk(admission.admit('192.0.2.1'))
  t.ok(admission.admit('192.0.2.2'))
  t.ok(admission.admit('192.0.2.9') && admission.admit('192.0.2.9'))
})

t.test('the number of clients is limited by the available descriptors', async (t) => {
  // Each connection needs two descriptors, and a quarter of all descriptors is reserved.
  const admission = open({ openFilesMax: 8 })
  t.same(
    [1, 2, 3, 4].map((part) => admission.admit(`192.0.2.${part}`)),
    [true, true, true, false],
  )
})

t.test('a full port closes connections that have been unused for a long time', async (t) => {
  const ended: string[] = []
  const flow = (name: string, activeAtMs: number): ClientFlow => ({
    activeAtMs: () => activeAtMs,
    isAwaited: () => false,
    end: () => undefined,
    destroy: () => void ended.push(name),
  })
  const admission = open({ portMax: 1 }, [flow('old', 50_000), flow('new', 50_001)])
  admission.admit('192.0.2.1')
  t.same(ended, [])
  admission.admit('192.0.2.2')
  t.same(ended, ['old'])
})
