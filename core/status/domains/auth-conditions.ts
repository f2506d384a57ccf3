// Finds services whose requests are rejected because the service that should authenticate the
// requests is missing or unreachable. Nodes report the failures of outside servers themselves.

import { supports } from '../../object/agent-capability.ts'
import { nodeNetworkOf } from '../../object/network.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { hasNodeScope } from '../../object/node-scope.ts'
import type { Service } from '../../object/service.ts'
import { isUp, isWanted } from '../../object/task.ts'
import { isTrusted, parseConstraints, satisfiesAll } from '../../spec/constraint.ts'
import { isInScope, scopeOf } from '../../spec/serving-nodes.ts'
import { isStopped } from '../../spec/stopped.ts'
import { type AuthService, authServiceOf } from '../../store/auth-services.ts'
import { routesOfService } from '../../store/hosts.ts'
import type { View } from '../../store/view.ts'
import type { FoundCondition } from '../condition.ts'
import { formatNames } from '../wording.ts'

export function findAuthConditions(view: View, service: Service): readonly FoundCondition[] {
  if (isStopped(service.spec)) return []
  const subject = service.spec.name
  const found = new Map<string, FoundCondition>()
  for (const route of routesOfService(view, service)) {
    const auth = authServiceOf(view, { route, service })
    const constraints = parseConstraints(route.nodes)
    const trouble =
      auth &&
      troubleOf(
        view,
        auth,
        (node) => isInScope(scopeOf(service.spec), node) && satisfiesAll(constraints, node),
      )
    if (auth === undefined || trouble === undefined) continue
    const tasks = auth.service === undefined ? [] : view.tasksOfService(auth.service.id)
    found.set(auth.name, {
      id: `forward-auth:${service.id}:${auth.name}`,
      kind: 'host',
      subject,
      serviceId: service.id,
      message: `${subject} rejects requests because its authentication service ${trouble}`,
      title: `${subject} cannot authenticate requests`,
      sinceMs: Math.max(service.updatedAtMs, ...tasks.map(({ createdAtMs }) => createdAtMs)),
      isUrgent: true,
      follows: [],
    })
  }
  return [...found.values()]
}

function troubleOf(
  view: View,
  { name, service }: AuthService,
  servesRoute: (node: Node) => boolean,
): string | undefined {
  if (service === undefined)
    return `${name} does not exist: create that service, or correct the forward authentication URL. A server outside the cluster needs a name with a dot, or an IP address`
  const { spec } = service
  const network = nodeNetworkOf(spec.task.networks)
  if (network !== 'bridge')
    return `${spec.name} uses the ${network} network: use another network, or put the node's IP address in the forward authentication URL`
  const tasks = view.tasksOfService(service.id).filter(isUp)
  const isLocal = hasNodeScope(spec.labels)
  // The service's own conditions report a task that is failing on one of its nodes.
  const placed = new Set(
    view
      .tasksOfService(service.id)
      .filter(isWanted)
      .map(({ nodeId }) => nodeId),
  )
  const names = view
    .all('node')
    .filter((node) => (isLocal || !isTrusted(node)) && node.status.state === 'ready')
    .filter((node) => !placed.has(node.id) && servesRoute(node))
    .map(nodeName)
  if (names.length > 0) {
    const lead = isLocal
      ? 'has skep.ingress.scope=node, and'
      : 'is out of reach for untrusted nodes, and has'
    return `${spec.name} ${lead} no task on ${formatNames(names.sort())}: run it on every node that serves the domain`
  }
  if (isLocal) return undefined
  if (tasks.length === 0)
    return `${spec.name} has no running task: see "agent service ps ${spec.name}"`
  const nodes = tasks.flatMap(({ nodeId = '' }) => view.get('node', nodeId) ?? [])
  if (nodes.some((node) => supports(node, 'domains'))) return undefined
  return `${spec.name} runs only on nodes that do not support host names: upgrade the agent on those nodes`
}
