// This controller maintains a service's virtual IPs (VIPs), one on each of the service's networks.
// Most VIPs are allocated when the spec is stored (spec-change.ts), and the controller retries
// failed allocations. When a service leaves a network, the controller releases the VIP after the
// service's last task on that network has stopped.

import { allocateVips } from '../allocate/addresses.ts'
import { equal } from '../base/equal.ts'
import type { Service } from '../object/service.ts'
import type { ControlPass } from './controller.ts'

export function followNetworks(pass: ControlPass, service: Service): void {
  const { id, spec, endpoint } = service
  if (spec.task.networks.length === 0 && endpoint.virtualIps.length === 0) return
  const virtualIps = allocateVips(pass.draft, { id, spec, had: endpoint.virtualIps })
  if (equal(virtualIps, endpoint.virtualIps)) return
  pass.draft.put<Service>({ ...service, endpoint: { ...endpoint, virtualIps } })
}
