// Host ports: on which port of its containers a route is answered, and in which words it is not. A route without
// PORT goes to the one that a container listens on: its node looks (agent/worker/listener-watch.ts) and says so in
// the task's status. Each task has its own, so an update may bring another.
//
// `routePorts` is for whoever shows routes: "shop:3000" in `host ls`, and the sentence beside it.

import { formatRoute, hasHostLabel, hostLabel } from '../object/host-labels.ts'
import { nodeName } from '../object/node.ts'
import { isUp, soleListeningPort, type Task } from '../object/task.ts'
import { knowsHosts, type ServiceRoute } from './hosts.ts'
import type { View } from './view.ts'

export interface RoutePorts {
  /** Rising. One, but for none while no task listens, and two while an update goes from one to another. */
  readonly ports: readonly number[]
  /** Why tasks that run get no requests, and what to do. */
  readonly trouble?: string
  /** That may pass by itself: the program may only be starting. */
  readonly mayPass?: true
}

/** Where requests for the route go. */
export function routePorts(view: View, { route, service }: ServiceRoute): RoutePorts {
  const tasks = view.tasksOfService(service.id).filter(isUp)
  const ports = route.port === undefined ? rising(tasks.map(soleListeningPort)) : [route.port]
  const { name, labels } = service.spec
  const outdated = outdatedNodes(view, tasks)
  if (outdated.length > 0) {
    const trouble = `tasks of ${name} on ${outdated.join(', ')} get no requests for ${route.name}: upgrade the agent there`
    return { ports, trouble }
  }
  if (route.port !== undefined) return { ports }
  const found = tasks.flatMap(({ status }) => status.listening ?? [])
  const several = rising(found.flatMap((each) => (each.ports.length > 1 ? each.ports : [])))
  if (several.length > 0) {
    const place = formatRoute({ ...route, path: `:${several[0]}${route.path.replace(/^\/$/, '')}` })
    const example = hasHostLabel(labels) ? `, as in ${hostLabel}=${place}` : ' in its labels'
    return { ports, trouble: `${name} listens on ${formatList(several)}: say which${example}` }
  }
  if (ports.length > 0 || found.length === 0) return { ports }
  const hidden = rising(found.flatMap(({ loopbackPorts }) => loopbackPorts))
  const trouble =
    hidden.length === 0
      ? `${name} listens on no TCP port yet: see "agent service logs ${name}"`
      : `${name} listens on ${formatList(hidden)} only at localhost, where nothing reaches it: let it listen on 0.0.0.0`
  return { ports, trouble, mayPass: true }
}

/** Names of those nodes of the tasks whose agents know no host names. */
function outdatedNodes(view: View, tasks: readonly Task[]): readonly string[] {
  const ids = new Set(tasks.flatMap(({ nodeId }) => nodeId ?? []))
  const nodes = [...ids].flatMap((id) => view.get('node', id) ?? [])
  return nodes
    .filter((node) => !knowsHosts(node))
    .map(nodeName)
    .sort()
}

function rising(ports: readonly (number | undefined)[]): readonly number[] {
  return [...new Set(ports)].filter((port) => port !== undefined).sort((a, b) => a - b)
}

function formatList(ports: readonly number[]): string {
  return ports.join(', ').replace(/, (?=\d+$)/, ' and ')
}
