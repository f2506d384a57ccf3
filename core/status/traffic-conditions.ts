// Finds the published ports and domains whose connections keep failing. A closed port without
// failing clients is not a problem. It gets a note if none of the task's ports has ever worked.

import { minuteMs } from '../base/time.ts'
import { routeName } from '../object/domains/host-labels.ts'
import type { Service } from '../object/service.ts'
import { isUp, type Task } from '../object/task.ts'
import { routesOfService } from '../store/hosts.ts'
import type { View } from '../store/view.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import {
  type NodeReports,
  nodeReportsOf,
  type PortProblem,
  publishedProblems,
  routeProblem,
} from './port-faults.ts'
import { watchedServices } from './watched-services.ts'

/** A program without any socket counts as starting for this long, as a database that initializes. */
const startMsMax = 5 * minuteMs

export function findTrafficConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  const reports = nodeReportsOf(view)
  return checkEach(watchedServices(view), { context, describe: describeService }, (service) =>
    ofService(view, service, { reports, nowMs: context.nowMs }),
  )
}

const noteRule = "This counts as a problem only while clients' connections keep failing."

function ofService(
  view: View,
  service: Service,
  { reports, nowMs }: { readonly reports: NodeReports; readonly nowMs: number },
): readonly FoundCondition[] {
  const all = view.tasksOfService(service.id)
  const isSuspect = ({ id, status }: Task): boolean =>
    status.portCheck !== undefined || reports.unanswered.has(id)
  const suspects = all.filter(isSuspect).sort((a, b) => a.slot - b.slot || (a.id < b.id ? -1 : 1))
  if (suspects.length === 0) return []
  const common = { serviceId: service.id, upCount: all.filter(isUp).length, nowMs }
  const published = conditionOf(
    suspects.flatMap((task) => publishedProblems(view, task)),
    { ...common, id: `traffic:${service.id}`, kind: 'traffic', subject: service.spec.name },
  )
  // The domains of a service usually share a container port, and then have one problem.
  const routes = Map.groupBy(routesOfService(view, service), (it) => `${it.port} ${it.protocol}`)
  const routed = [...routes.values()].flatMap(([route]) => {
    if (route === undefined) return []
    const subject = routeName(route)
    return conditionOf(
      suspects.flatMap((task) => routeProblem(view, task, { route, reports }) ?? []),
      { ...common, id: `traffic:${service.id}:${subject}`, kind: 'host', subject },
    )
  })
  return [...published, ...routed]
}

/** Describes the first problem, and counts the tasks that have one. */
function conditionOf(
  problems: readonly PortProblem[],
  about: Pick<FoundCondition, 'id' | 'kind' | 'subject' | 'serviceId'> & {
    readonly upCount: number
    readonly nowMs: number
  },
): readonly FoundCondition[] {
  const { upCount, nowMs, ...head } = about
  const failing = problems.filter(({ isFailing }) => isFailing)
  const unused = problems.filter(
    ({ task, isSilent }) => !isSilent && !task.status.portCheck?.hasOpenedAny,
  )
  const shown = failing.length > 0 ? failing : unused
  const [first] = shown.toSorted((a, b) => startEndMs(a) - startEndMs(b))
  if (first === undefined) return []
  const count = new Set(shown.map(({ task }) => task.id)).size
  const share = count < upCount ? ` on ${count} of ${upCount} tasks` : ''
  const title = `${head.subject} ${first.isFailing ? 'has failing connections' : 'is unreachable'}`
  return [
    {
      ...head,
      title,
      message: `${title}${share}: ${first.text}`,
      help: first.isFailing ? first.remedy : `${first.remedy} ${noteRule}`,
      follows: [],
      sinceMs: Math.max(first.reportedMs, Math.min(startEndMs(first), nowMs)),
      isUrgent: count >= upCount,
      isNote: !first.isFailing,
      expectedUntilMs: startEndMs(first),
    },
  ]
}

function startEndMs({ task: { status }, isSilent }: PortProblem): number {
  return isSilent ? (status.runningSinceMs ?? status.atMs) + startMsMax : 0
}
