// Tests which fields of an EndpointConfig the embedded runtime ignores.

import t from 'tap'
import { discardedSettings } from '../../../agent/containers/standalone-endpoint.ts'

t.test('ignored settings are listed unless they are empty', async (t) => {
  const given = { IPAMConfig: { LinkLocalIPs: ['fe80::7'] }, GwPriority: -1, DriverOpts: { a: '' } }
  t.strictSame(discardedSettings(given), ['LinkLocalIPs', 'GwPriority', 'DriverOpts'])
  for (const empty of [
    null,
    { IPAMConfig: null, DriverOpts: null },
    { IPAMConfig: { LinkLocalIPs: [] }, GwPriority: 0, DriverOpts: {} },
  ]) {
    t.strictSame(discardedSettings(empty), [])
  }
})
