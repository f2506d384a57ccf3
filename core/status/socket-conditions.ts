// Reports the services that see one Docker Engine where Swarm would show them the cluster.

import { dockerSocketLabel, mountsDockerPath, socketOfTask } from '../object/docker-socket.ts'
import { listNodes } from '../object/node.ts'
import { isOneOff } from '../object/one-off.ts'
import type { Service } from '../object/service.ts'
import { hasComposeRules } from '../object/stack.ts'
import { isUp } from '../object/task.ts'
import { restartCommand } from '../spec/service-advice.ts'
import type { View } from '../store/view.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'

type Finding = Pick<FoundCondition, 'message' | 'help' | 'command' | 'isNote'>

export function findSocketConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const services = view
    .all('service')
    .filter(({ spec }) => mountsDockerPath(spec.task, 'socket') && !isOneOff(spec.labels))
  return checkEach(
    services,
    { context, describe: describeService },
    (service): FoundCondition[] => {
      const { id, spec, updatedAtMs } = service
      const found = socketOfTask(service).hasClusterSocket
        ? olderAgents(view, service)
        : releasedMount(service)
      if (found === undefined) return []
      return [
        {
          ...found,
          id: `service:socket:${id}`,
          kind: 'service',
          subject: spec.name,
          serviceId: id,
          title: `${spec.name} sees Docker instead of the cluster`,
          sinceMs: updatedAtMs,
          isUrgent: false,
          follows: [],
        },
      ]
    },
  )
}

/** Finds the tasks that a released leader has created, or that a released agent runs. */
function olderAgents(view: View, { id, spec, specVersion }: Service): Finding | undefined {
  const nodes = view
    .tasksOfService(id)
    // A task of an earlier spec is about to be replaced.
    .filter((task) => isUp(task) && !task.hasClusterSocket && task.specVersion === specVersion)
    .flatMap(({ nodeId = '' }) => view.get('node', nodeId) ?? [])
  if (nodes.length === 0) return undefined
  return {
    message: `${spec.name} sees Docker instead of the cluster at /var/run/docker.sock on ${listNodes(nodes)}, because an older agent has started or scheduled its task.`,
    help: 'Upgrade all agents, and then run:',
    command: restartCommand(spec),
  }
}

function releasedMount({ spec: { name, labels } }: Service): Finding | undefined {
  if (labels[dockerSocketLabel] || hasComposeRules(labels)) return undefined
  return {
    message: `${name} sees only its node's Docker at /var/run/docker.sock, because an earlier version of Skep created it.`,
    help: `Give the service the label ${dockerSocketLabel}=cluster to show it the cluster, or ${dockerSocketLabel}=engine to keep Docker and remove this note.`,
    isNote: true,
  }
}
