// Tests the counts of a network's addresses.

import t from 'tap'
import { formatNetworkStatus } from '../../../core/spec/network-status-json.ts'

t.test(
  'each address is counted once, and only free addresses of the range are available',
  async (t) => {
    const configs = [
      {
        subnet: '10.5.0.0/24',
        range: '10.5.0.128/25',
        gateway: '10.5.0.1',
        reserved: { a: '10.5.0.200' },
      },
      { subnet: 'fd00::/64', gateway: 'fd00::1' },
    ]
    const used = ['10.5.0.130/24', '10.5.0.130', '10.6.0.2', 'fd00::2/64']
    const Subnets = {
      '10.5.0.0/24': { IPsInUse: 5, DynamicIPsAvailable: 125 },
      'fd00::/64': { IPsInUse: 3, DynamicIPsAvailable: Number.MAX_SAFE_INTEGER },
    }
    t.strictSame(formatNetworkStatus(configs, used), { IPAM: { Subnets } })
  },
)
