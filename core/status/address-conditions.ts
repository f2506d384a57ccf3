// Finds the ports that are bound to an address and cannot be published, because no suitable node has
// the address or because a task runs on an agent that is too old. Also finds the outdated tasks
// that still publish such a port on all addresses.

import { supports } from '../object/agent-capability.ts'
import { type Node, nodeName } from '../object/node.ts'
import {
  isHostMode,
  type PortConfig,
  portsConflict,
  type Service,
  withAddress,
} from '../object/service.ts'
import { isEnded, isUp } from '../object/task.ts'
import { isInScope, scopeOf } from '../spec/serving-nodes.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition } from './condition.ts'

const portsShownMax = 3
/** How long an update normally takes to replace the tasks of a service. */
const replacementMs = 60_000

export function findAddressConditions(view: View): readonly FoundCondition[] {
  // A node without the cluster state cannot tell whether another node has the address.
  if (view.cluster() === undefined) return []
  return view.all('service').flatMap((service) => {
    const ports = service.endpoint.ports.filter(({ hostAddress }) => hostAddress !== undefined)
    if (ports.length === 0) return []
    const nodes = view
      .all('node')
      .filter((node) => node.status.state !== 'down' && isInScope(scopeOf(service.spec), node))
    const used = new Set(
      view
        .tasksOfService(service.id)
        .filter(isUp)
        .map(({ nodeId }) => nodeId),
    )
    const running = nodes.filter(({ id }) => used.has(id))
    const groups = Map.groupBy(ports, (port) => `${port.hostAddress} ${port.publishMode}`)
    return [
      ...stillOpen(view, service),
      ...running
        .filter((node) => !supports(node, 'port-addresses'))
        .map((node) => oldAgent(service, ports, node)),
      ...[...groups.values()].flatMap((same) =>
        missingAddress(
          service,
          same,
          (same.some(isHostMode) ? running : nodes).filter((node) =>
            supports(node, 'port-addresses'),
          ),
        ),
      ),
    ]
  })
}

function common(service: Service, ports: readonly PortConfig[]) {
  const names = ports
    .slice(0, portsShownMax)
    .map((port) => `${withAddress(port.hostAddress, port.publishedPort ?? 0)}/${port.protocol}`)
  const more = ports.length > portsShownMax ? ` and ${ports.length - portsShownMax} more` : ''
  return {
    kind: 'port',
    subject: service.spec.name,
    serviceId: service.id,
    follows: [],
    sinceMs: service.updatedAtMs,
    title: `${service.spec.name} cannot publish ${ports.length === 1 ? 'port' : 'ports'} ${names.join(', ')}${more}`,
  } as const
}

/** Reports ports with the same address and mode, if none of the nodes has that address. */
function missingAddress(
  service: Service,
  ports: readonly PortConfig[],
  nodes: readonly Node[],
): readonly FoundCondition[] {
  const [port] = ports
  const address = port?.hostAddress
  if (port === undefined || address === undefined || nodes.length === 0) return []
  if (!nodes.every(({ description }) => description?.missingAddresses?.includes(address))) return []
  const fields = common(service, ports)
  const which = isHostMode(port)
    ? 'no node that runs the service'
    : 'no reachable node with a current agent'
  const remedy = isHostMode(port)
    ? 'add a placement constraint that selects the node with the address'
    : 'add the address to a node'
  return [
    {
      ...fields,
      id: `port-address:${service.id}:${address}:${port.publishMode}`,
      isUrgent: true,
      message: `${fields.title}: ${which} has the address ${address}.`,
      help: `Correct the address in the ports of the service, or ${remedy}. The port stays closed until the address appears.`,
    },
  ]
}

/** Reports containers that were started with a host-mode port before the port got its address. */
function stillOpen(view: View, service: Service): readonly FoundCondition[] {
  const open = view
    .tasksOfService(service.id)
    .filter(({ status }) => !isEnded(status.state))
    .flatMap(({ status }) => status.ports ?? [])
  const ports = service.endpoint.ports.filter(
    (port) => port.hostAddress !== undefined && open.some((old) => portsConflict(old, port)),
  )
  if (ports.length === 0) return []
  const fields = common(service, ports)
  return [
    {
      ...fields,
      id: `port-open:${service.id}`,
      isUrgent: false,
      expectedUntilMs: service.updatedAtMs + replacementMs,
      message: `${fields.title} yet: a task from before the update still has the port OPEN ON ALL ADDRESSES.`,
      help: `The port closes when the update has replaced that task. Run "agent service ps ${service.spec.name}" to see why the update has not finished.`,
    },
  ]
}

/** Reports a task that was already running on an old agent when its port was bound to an address. */
function oldAgent(service: Service, ports: readonly PortConfig[], node: Node): FoundCondition {
  const fields = common(service, ports)
  const name = nodeName(node)
  return {
    ...fields,
    id: `port-agent:${service.id}:${node.id}`,
    isUrgent: false,
    message: `${fields.title} for its task on ${name}: the agent of that node is too old to bind a port to an address.`,
    help: `Upgrade the agent of ${name}. Until then, the task receives no clients from the port.`,
  }
}
