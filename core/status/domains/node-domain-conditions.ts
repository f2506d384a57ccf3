// Finds a service whose settings keep the managers from accepting nodes at the domain that it shares with them.

import { nodeDomainOf } from '../../object/domains/node-domain.ts'
import { parseConstraints, satisfiesAll } from '../../spec/constraint.ts'
import { hostsOf, nodesOfHost } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'

export function findNodeDomainConditions(view: View): readonly FoundCondition[] {
  const host = hostsOf(view).get(nodeDomainOf(view.cluster()?.spec) ?? '')
  const service = host?.routes.at(-1)?.service
  if (host === undefined || service === undefined) return []
  const constraints = parseConstraints(nodesOfHost(host))
  const isServed = view
    .all('node')
    .every((node) => node.spec.role !== 'manager' || satisfiesAll(constraints, node))
  if (isServed && host.https.type !== 'off') return []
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
      message: `nodes cannot connect through https://${host.name}, because ${name} ${isServed ? 'turns HTTPS off for that domain' : 'keeps that domain off managers'}`,
      help: `Remove the label ${isServed ? 'skep.host.https' : 'skep.host.nodes'} from ${name}, or give that service another domain.`,
    },
  ]
}
