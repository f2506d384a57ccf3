// Serves POST /skep/address-pool, which changes the address pool of future networks. GET /swarm shows
// the pool, but Docker's POST /swarm/update has no field for it.

import { parseAddressPool } from '../../../core/spec/cluster-json.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readJson, sendWarnings } from '../http/request-context.ts'

export async function updateAddressPool(call: ClusterRequestContext): Promise<void> {
  const change = parseAddressPool(await readJson(call))
  const { warnings } = await call.api.backend.submit({ type: 'address-pool.set', ...change })
  sendWarnings(call, warnings)
}
