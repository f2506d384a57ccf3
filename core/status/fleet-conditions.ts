// Reports each failed node of a fleet as one problem, however many of its services are affected.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { shellWord } from '../base/shell-word.ts'
import { type FleetNode, fleetsOf, statesOfServices } from '../control/version/node-states.ts'
import { isFrozenOn } from '../control/version/node-version.ts'
import { currentSlotOn } from '../control/version/obstacle.ts'
import { describeCheck } from '../object/failed-check.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { nodeName } from '../object/node.ts'
import { isGlobal, type Service } from '../object/service.ts'
import { isUp, type Task } from '../object/task.ts'
import { failuresMin } from '../schedule/restart-policy.ts'
import { isUnhealthy } from '../spec/lifecycle-labels.ts'
import { nodeWord } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import { checkEach } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { failureText } from './fleet-json.ts'
import { groupMark, separateNodesMax } from './groups.ts'
import { findHoldConditions, findUnknownFleets } from './hold-conditions.ts'
import { withSourceCause } from './source-conditions.ts'
import { isFailedStart } from './task-messages.ts'
import { asSentence } from './wording.ts'

export interface FleetConditions {
  readonly found: readonly FoundCondition[]
  /** Maps the ID of a fleet's service to the failed and absent nodes, which its own checks skip. */
  readonly reported: ReadonlyMap<string, ReadonlySet<NodeId>>
}

interface Fleet {
  readonly view: View
  readonly stack: string
  readonly services: readonly Service[]
}

export function findFleetConditions(view: View, context: StatusContext): FleetConditions {
  const reported = new Map<string, ReadonlySet<NodeId>>()
  // A global service can also fall back outside a stack.
  const single = view
    .all('service')
    .filter(({ spec, fallbacks }) => fallbacks && !spec.labels[namespaceLabel])
    .map((service) => [service.spec.name, [service]] as const)
  const fleets = context.alone === undefined ? [...fleetsOf(view), ...single] : []
  const found = checkEach(
    fleets,
    { context, describe: ([stack]) => `stack ${stack}` },
    ([stack, services]) => {
      const nodes = statesOfServices(view, services, context.nowMs)
      const failed = nodes.flatMap((each) => nodeFailed({ view, stack, services }, each) ?? [])
      const absent = nodes.flatMap(({ node }) =>
        node.status.state === 'ready' && !services.some((each) => isFrozenOn(each, node.id))
          ? []
          : node.id,
      )
      const nodeIds = new Set([...absent, ...failed.flatMap(({ nodeId }) => nodeId ?? [])])
      for (const { id, spec } of services) if (isGlobal(spec.mode)) reported.set(id, nodeIds)
      // As consequences of a paused update, many nodes would take a line each.
      const shown =
        failed.length > separateNodesMax
          ? failed.map((each) => ({ ...each, causeIds: [] }))
          : failed
      return [...shown, ...findHoldConditions(view, stack, services, nodes)]
    },
  )
  return { found: [...found, ...(context.alone ? [] : findUnknownFleets(view))], reported }
}

/** Returns the prefixes of the IDs of the failures that have not ended, although a new attempt may hide them. */
export function unrecoveredIds(view: View): readonly string[] {
  return [...fleetsOf(view)].flatMap(([stack, services]) => {
    const nodes = statesOfServices(view, services, Infinity).filter(({ state }) =>
      ['failed', 'waiting', 'updating'].includes(state),
    )
    // While a node is updating, the check of its service reports the failures of the old version.
    const mayBeDown = nodes.some(({ state, hasOutage }) => hasOutage || state === 'updating')
    return [
      ...nodes.map(({ node }) => `task-fails:${stack}:${node.id}`),
      ...(mayBeDown ? services.map(({ id }) => `task-fails:${id}`) : []),
    ]
  })
}

function nodeFailed(fleet: Fleet, entry: FleetNode): FoundCondition | undefined {
  const { view, stack } = fleet
  const { node, state, task, fallback } = entry
  const service = view.get('service', task?.serviceId ?? '')
  if (state !== 'failed' || task === undefined || service === undefined) return undefined
  const name = nodeName(node)
  const title = `${stack} on ${name} has failed`
  const { failedCheck, atMs } = task.status
  const retry =
    fallback?.type === 'done'
      ? 'The node tries again at the next deployment.'
      : 'Correct the cause, and deploy again.'
  const activate =
    node.spec.availability === 'pause'
      ? ` A new revision reaches the node only after "agent node update --availability active ${nodeWord(view, node)}".`
      : ''
  return withSourceCause(view, service, {
    // An outage needs an alert of its own, even while that of an earlier fallback is open.
    id: `task-fails:${stack}:${node.id}${entry.hasOutage ? ':outage' : ''}`,
    kind: 'task-fails',
    subject: `${stack} on ${name}`,
    nodeId: node.id,
    serviceId: service.id,
    title,
    message: `${title}: ${failureText(entry)}`,
    ...defined({
      quote: failedCheck && asSentence(`The health check ${describeCheck(failedCheck)}`),
    }),
    sinceMs: task.restarts?.failingSinceMs ?? atMs,
    isUrgent: !isServing(fleet, node.id),
    follows: [],
    help: `${retry}${activate} To see the cause, run:`,
    command:
      isFailedStart(task.status) || node.status.state === 'down'
        ? `agent service ps --no-trunc --filter node=${node.id} ${task.serviceName}`
        : `agent service logs --tail 20 ${task.id}`,
    causeIds: [`update:${service.id}`],
    group: {
      id: `task-fails${groupMark}:${stack}`,
      subject: `the failure of ${stack} on several nodes`,
      predicate: `of ${stack} have failed`,
      nodeName: name,
      hasExample: true,
      help: 'Correct the causes, and deploy again. To list the nodes, run:',
      command: service.spec.labels[namespaceLabel]
        ? `agent stack nodes --filter state=failed ${shellWord(stack)}`
        : `agent service ps ${stack}`,
    },
  })
}

/** Reports whether each service works on the node, in whatever version. */
function isServing({ view, services }: Fleet, nodeId: NodeId): boolean {
  const isWorking = (task: Task): boolean =>
    isUp(task) && !isUnhealthy(task) && (task.restarts?.failures ?? 0) < failuresMin
  return services
    .filter(({ spec }) => spec.mode.type === 'global')
    .every((service) => currentSlotOn(view, service, nodeId)?.active.some(isWorking) !== false)
}
