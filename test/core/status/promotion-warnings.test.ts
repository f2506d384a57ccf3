// Tests the warnings of "node promote".

import t from 'tap'
import { promotionWarnings } from '../../../core/status/promotion-warnings.ts'

const cases = [
  ['down', '192.168.1.10', undefined, /^s1 is down.*"agent node demote s1"/],
  ['ready', '192.168.1.10', '10.77.0.101', /^s1 is behind NAT.*10.77.0.101.* at 192.168.1.10/],
  ['ready', '192.168.1.10', '192.168.1.10', /^$/],
  ['ready', '192.168.1.10', '10.8.0.2', /^$/],
  ['ready', '192.168.1.10', '127.0.0.1', /^$/],
  ['ready', '192.168.1.10', 'fd00::2', /^$/],
  ['ready', '192.168.1.10', undefined, /^$/],
  ['ready', '10.77.0.101', '10.77.0.101', /^$/],
] as const

t.test('only a node that is down or advertises an address behind NAT is warned of', async (t) => {
  const description = { hostname: 's1', network: { addresses: ['192.168.1.10', '10.8.0.2'] } }
  for (const [state, address, seen, expected] of cases) {
    const node = { id: 'n', spec: {}, description, status: { state, address } } as never
    t.match(promotionWarnings(node, seen).join(), expected, `${state}, ${address}, ${seen}`)
  }
})
