// Finds a service whose settings keep the managers from accepting nodes at the domain that it shares with them.

import { nodeDomainOf } from '../../object/domains/node-domain.ts'
import { blockingLabelOf, hostsOf, nodesOfHost } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'

export function findNodeDomainConditions(view: View): readonly FoundCondition[] {
  const host = hostsOf(view).get(nodeDomainOf(view.cluster()?.spec) ?? '')
  const service = host?.routes.at(-1)?.service
  if (host === undefined || service === undefined) return []
  const label = blockingLabelOf(view, { ...host, nodes: nodesOfHost(host) })
  if (label === undefined) return []
  const { name } = service.spec
  return [
    {
      kind: 'host',
      id: `host:${host.name}:nodes`,
      subject: host.name,
      serviceId: service.id,
      isUrgent: true,
      sinceMs: service.updatedAtMs,
      follows: [],
      title: `Nodes cannot connect through ${host.name}`,
      message: `nodes cannot connect through https://${host.name}, because ${name} sets ${label} for that domain`,
      help: `Remove that label from ${name}, or give that service another domain.`,
    },
  ]
}
