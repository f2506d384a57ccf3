// Tests the labels that configure a service's published ports.

import t from 'tap'
import { ingressLabelFaults, ingressPolicyOf } from '../../../core/object/ingress-labels.ts'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'

const taken: readonly { readonly label: string; readonly text: string; readonly want: object }[] = [
  { label: 'prefer', text: 'local', want: { prefer: 'local' } },
  { label: 'affinity', text: 'client', want: { affinity: 'client' } },
  { label: 'proxy-protocol', text: 'v2', want: { proxyProtocol: 'v2' } },
  { label: 'connect-timeout', text: '1.5s', want: { connectTimeoutMs: 1_500 } },
  { label: 'idle-timeout', text: '24h', want: { idleTimeoutMs: 86_400_000 } },
  { label: 'client-connections-max', text: '20', want: { clientConnectionsMax: 20 } },
  {
    label: 'trusted-proxies',
    text: '10.1.2.3/16, 192.0.2.7,2001:db8::1/32',
    want: { trustedProxies: ['10.1.0.0/16', '192.0.2.7/32', '2001:db8::/32'] },
  },
  { label: 'trusted-proxies', text: '', want: { trustedProxies: [] } },
]

for (const { label, text, want } of taken) {
  t.test(`skep.ingress.${label}=${text} is accepted`, async (t) => {
    const labels = { [`skep.ingress.${label}`]: text, other: 'x' }
    t.same(ingressPolicyOf(labels), { ...defaultIngressPolicy, ...want })
    t.same(ingressLabelFaults(labels), [])
  })
}

const refused: readonly { readonly label: string; readonly text: string; readonly why: string }[] =
  [
    { label: 'prefer', text: 'near', why: 'expected even or local' },
    { label: 'connect-timeout', text: '2m', why: 'expected a duration from 100ms to 1m' },
    { label: 'connect-timeout', text: 'soon', why: 'expected a duration from 100ms to 1m' },
    {
      label: 'client-connections-max',
      text: '-1',
      why: 'expected 0 (no per-client limit) to 1000000',
    },
    { label: 'trusted-proxies', text: '10.0.0.0/33', why: 'addresses or networks' },
    {
      label: 'perfer',
      text: 'local',
      why: 'the options are skep.ingress.scope, skep.ingress.prefer, skep.ingress.affinity',
    },
    { label: 'constructor', text: 'x', why: 'unknown option' },
  ]

for (const { label, text, why } of refused) {
  t.test(`skep.ingress.${label}=${text} is rejected and has no effect`, async (t) => {
    const labels = { [`skep.ingress.${label}`]: text }
    const [fault, ...more] = ingressLabelFaults(labels)
    t.match(fault, `label skep.ingress.${label}=${text}: `)
    t.match(fault, why)
    t.same(more, [])
    t.same(ingressPolicyOf(labels), defaultIngressPolicy)
  })
}
