// Finds routes that reject every request because a guard cannot be applied, and nodes whose agents
// are too old for the guards or other features of their routes.

import { supports } from '../../object/agent-capability.ts'
import { routeName } from '../../object/domains/host-labels.ts'
import { featuresOf } from '../../object/domains/host-middleware.ts'
import { hasNewGuard } from '../../object/domains/host-route.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { parseConstraints, satisfiesAll } from '../../spec/constraint.ts'
import { isInScope } from '../../spec/serving-nodes.ts'
import { blockReason } from '../../store/host-passwords.ts'
import {
  hostsOf,
  nodesOfHost,
  offlineRule,
  type RouteOwner,
  type ServiceRoute,
  scopesOfRoute,
} from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'

type ServiceFilter = (service: RouteOwner) => boolean

/** A message lists at most this many routes, so that it stays readable. */
const namesMax = 3

export function findMiddlewareConditions(view: View): readonly FoundCondition[] {
  return [...ofBlockedRoutes(view), ...findOutdatedNodes(view, () => true)]
}

/** Returns a condition for each node that is too old for the routes of the selected services. */
export function findOutdatedNodes(view: View, isAsked: ServiceFilter): readonly FoundCondition[] {
  return view
    .all('node')
    .filter(
      (node) => node.description && node.status.state !== 'down' && !supports(node, 'middleware'),
    )
    .flatMap((node) => ofOutdatedNode(view, node, isAsked))
}

/** Returns one condition for each service and reason, because a service's routes share guards. */
function ofBlockedRoutes(view: View): readonly FoundCondition[] {
  const found = new Map<string, FoundCondition>()
  for (const { routes } of hostsOf(view).values()) {
    for (const { route, service } of routes) {
      const reason = blockReason(view, route)
      const key = `${service.id} ${reason}`
      if (reason === undefined || found.has(key)) continue
      const subject = nameOf({ route })
      found.set(key, {
        id: `blocked:${subject}`,
        kind: 'host',
        subject,
        message: `${subject}: ${reason}`,
        title: `${subject} rejects all requests`,
        sinceMs: service.updatedAtMs,
        isUrgent: true,
        follows: [],
        serviceId: service.id,
      })
    }
  }
  return [...found.values()]
}

function ofOutdatedNode(view: View, node: Node, isAsked: ServiceFilter): readonly FoundCondition[] {
  const routes = [...hostsOf(view).values()].flatMap((host) =>
    host.routes.filter(
      ({ route, service }) =>
        isAsked(service) &&
        featuresOf(route).length > 0 &&
        scopesOfRoute(view, { route, service }).some((scope) => isInScope(scope, node)) &&
        satisfiesAll(parseConstraints([...nodesOfHost(host), ...route.nodes]), node),
    ),
  )
  if (routes.length === 0) return []
  const mayBeOffline = offlineRule(view)
  const isClosed = ({ route }: ServiceRoute): boolean =>
    !supports(node, 'domains') ||
    hasNewGuard(route) ||
    (route.authSecret !== undefined && !mayBeOffline(route.authSecret))
  const lacking = ({ route }: ServiceRoute): readonly string[] =>
    featuresOf(route).filter((feature) => feature !== 'auth')
  const closed = routes.filter(isClosed)
  const reduced = routes.filter((each) => !isClosed(each) && lacking(each).length > 0)
  if (closed.length + reduced.length === 0) return []
  const subject = nodeName(node)
  const features = [...new Set(reduced.flatMap(lacking))].join(', ')
  const effects = [
    ...(closed.length === 0 ? [] : [`does not serve ${listRoutes(closed)}`]),
    ...(reduced.length === 0 ? [] : [`serves ${listRoutes(reduced)} without ${features}`]),
  ]
  return [
    {
      id: `host-features:${node.id}`,
      kind: 'host',
      subject,
      message: `${subject} runs an agent that is too old for the settings of some host names, so it ${effects.join(', and ')}.`,
      title: `${subject} is too old for the settings of some host names`,
      sinceMs: [...closed, ...reduced].reduce(
        (first, { service }) => Math.min(first, service.updatedAtMs),
        Number.POSITIVE_INFINITY,
      ),
      isUrgent: false,
      follows: [],
      help: `Upgrade the agent on ${subject}, or exclude the node with the service label skep.host.nodes.`,
      nodeId: node.id,
    },
  ]
}

function listRoutes(routes: readonly ServiceRoute[]): string {
  const names = routes.slice(0, namesMax).map(nameOf).join(', ')
  return routes.length > namesMax ? `${names} and ${routes.length - namesMax} more` : names
}

function nameOf({ route }: Pick<ServiceRoute, 'route'>): string {
  return routeName(route)
}
