// Finds what keeps the web UI's address from working, or lets another node pose as the web UI.

import { supports } from '../../object/agent-capability.ts'
import { formatRoute } from '../../object/domains/host-labels.ts'
import { nodeName } from '../../object/node.ts'
import { certificateFor } from '../../store/certificates.ts'
import { hostsOf, nodesOfHost, routesReservedBy } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'

export function findWebUiConditions(view: View): readonly FoundCondition[] {
  const webUi = view.cluster()?.webUi
  if (webUi === undefined) return []
  const { domain } = webUi
  const common = { kind: 'host', isUrgent: false, sinceMs: webUi.sinceMs, follows: [] } as const
  const unserved = routesReservedBy(view, webUi).map(({ route, service: { id, spec } }) => ({
    ...common,
    id: `web-ui-route:${id}:${formatRoute(route)}`,
    subject: spec.name,
    serviceId: id,
    title: `${spec.name} has a route that is not served`,
    message: `${spec.name} is not served at ${route.name}, because the web UI has reserved that name`,
    help: 'Give the service another name, or move the web UI with "agent ui enable DOMAIN".',
  }))
  const outdated = view
    .all('node')
    .filter((node) => node.spec.role === 'manager' && node.description && !supports(node, 'web-ui'))
    .map((node) => ({
      ...common,
      id: `web-ui-node:${node.id}`,
      subject: nodeName(node),
      nodeId: node.id,
      title: `${nodeName(node)} cannot serve the web UI`,
      message: `${nodeName(node)} cannot serve ${domain}, and the web UI stops on all managers if it becomes the leader`,
      help: 'Upgrade its agent.',
    }))
  const key = certificateFor(view, domain)?.key
  const sharing = [...hostsOf(view).values()]
    .filter((host) => !nodesOfHost(host).includes('node.role==manager'))
    .filter(({ name }) => key !== undefined && certificateFor(view, name)?.key === key)
    .slice(0, 1)
    .map(({ name }) => ({
      ...common,
      id: `host:${domain}:shared`,
      subject: domain,
      title: `${domain} shares its private key with workers`,
      message: `${domain} has the same private key as ${name}, so a stolen worker could pose as the web UI and collect access keys`,
      help: 'Give the web UI a certificate of its own, and replace the shared one with a certificate that does not cover the web UI.',
    }))
  return [...unserved, ...outdated, ...sharing]
}
