// What people are told of a name's certificate.

import t from 'tap'
import { certificateStatus } from '../../../core/control/certificate-status.ts'
import { SmallCluster } from '../machine/small-cluster.ts'

t.test('a name that no service has is off', async (t) => {
  const { view, nowMs } = new SmallCluster()
  t.same(certificateStatus(view, 'shop.example', nowMs), {
    summary: 'off',
    isPending: false,
    source: 'off',
  })
})
