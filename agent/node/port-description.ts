// Builds the part of a node's description that lists the published ports that are closed on the node,
// and the tasks that do not answer its proxy.

import {
  missingAddressesMax,
  type NodeDescription,
  unavailablePortsMax,
} from '../../core/object/node.ts'
import type { UnansweredTask } from '../../core/object/port-check.ts'
import type { PortReport } from '../../core/object/port-report.ts'

export type PortDescription = Pick<
  NodeDescription,
  'deafPorts' | 'missingAddresses' | 'unansweredTasks'
>

/**
 * A port whose address this node lacks is not listed as unavailable, because the address usually
 * belongs to another node. The managers report such a port only if no node has the address.
 */
export function describePorts(
  reports: readonly PortReport[],
  unansweredTasks: readonly UnansweredTask[] = [],
): PortDescription {
  const failed = reports.filter(({ state }) => state === 'failed')
  const missing = new Set(
    failed.flatMap(({ isAddressMissing, hostAddress }) => (isAddressMissing && hostAddress) || []),
  )
  // A port that has failed on several addresses is one problem.
  const byPort = Map.groupBy(
    failed.filter(({ isAddressMissing }) => isAddressMissing !== true),
    ({ port, protocol, serviceName }) => `${port}/${protocol} ${serviceName}`,
  )
  const deafPorts = [...byPort.values()]
    .flatMap((same) => same.slice(0, 1))
    .slice(0, unavailablePortsMax)
    .map(({ port, protocol, serviceName: service, reason = '' }) => ({
      port,
      protocol,
      service,
      reason,
    }))
  return {
    ...(unansweredTasks.length === 0 ? {} : { unansweredTasks }),
    ...(deafPorts.length === 0 ? {} : { deafPorts }),
    ...(missing.size === 0 ? {} : { missingAddresses: [...missing].slice(0, missingAddressesMax) }),
  }
}
