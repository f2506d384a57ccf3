// Tests the root of trust that the API shows to clients.

import t from 'tap'
import { clusterTls } from '../../../agent/api/tls.ts'
import type { Cluster } from '../../../core/object/cluster.ts'
import { makeSigningKeys } from '../../../net/secure/crypto.ts'
import { trustRootOf } from '../../../net/secure/trust-root.ts'

t.test('the root certificate is signed only once per cluster key', async (t) => {
  let signed = 0
  const trustRoot = ({ key }: Cluster) => {
    signed++
    return trustRootOf(key)
  }
  const [one, other] = [{ key: makeSigningKeys() }, { key: makeSigningKeys() }]
  const roots = [one, one, other, other].map(
    (cluster) => clusterTls({ trustRoot }, cluster as Cluster).trustRoot,
  )
  t.same([signed, new Set(roots).size], [2, 2])
})
