// Notes the services whose tasks have only IPv4 on a node that has only IPv6. This is not a problem,
// because many services never connect to a host outside the cluster.

import { networkOwnerOf } from '../object/host-access.ts'
import { isIp6Only } from '../object/ip6-only.ts'
import { nodeNetworkOf } from '../object/network.ts'
import { nodeName } from '../object/node.ts'
import { isEnded, mayRun, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { formatNames } from './wording.ts'

export function outboundNotes(view: View): readonly string[] {
  const found = view
    .all('node')
    .filter((node) => node.status.state !== 'down' && isIp6Only(node))
    .flatMap((node) =>
      view
        .tasksOfNode(node.id)
        .filter((task) => mayRun(task) && !isEnded(task.status.state) && needsIp4(view, task))
        .map(({ serviceName }) => ({ service: serviceName, node: nodeName(node) })),
    )
  if (found.length === 0) return []
  const names = (key: 'service' | 'node'): string =>
    formatNames([...new Set(found.map((each) => each[key]))].sort())
  return [
    `The tasks of ${names('service')} on ${names('node')} cannot connect to hosts outside the cluster, because they have only IPv4 and the default route there is for IPv6.\n- If they need to, use a network with "enable_ipv6: true" in the Compose file, or from "agent network create --driver overlay --ipv6 NAME".`,
  ]
}

/** Reports whether the task is meant to have a route out, and has one only for IPv4. */
function needsIp4(view: View, { spec, serviceLabels, networks }: Task): boolean {
  const isShared = networkOwnerOf(serviceLabels) !== undefined
  if (isShared || nodeNetworkOf(spec.networks) !== 'bridge') return false
  const own = networks
    .flatMap(({ networkId }) => view.get('network', networkId)?.spec ?? [])
    .filter(({ ingress }) => !ingress)
  const open = own.filter(({ internal }) => !internal)
  return own.length === 0 || (open.length > 0 && !open.some(({ ipv6 }) => ipv6))
}
