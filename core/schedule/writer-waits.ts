// Keeps a stack's task unscheduled while the service that it succeeds still writes to the same data.
// A node makes the same check for its named volumes and pinned directories. This check also covers
// network volumes and other bind mounts. An imported service waits for its predecessor in Docker Swarm.

import type { ServiceId } from '../base/id.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isOnEachNode } from '../object/node-scope.ts'
import { explainSwarmHold, swarmHoldLabel } from '../object/swarm-hold.ts'
import { isEnded, isWanted, type Task, taskName } from '../object/task.ts'
import { formatTaskWait, writerWait } from '../object/task-wait.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { changeAdvice } from '../spec/service-advice.ts'
import { allHeldData, heldData, isSharing, sharingAdvice, writtenData } from '../spec/writers.ts'
import type { View } from '../store/view.ts'

const holdEnd = {
  flags: `--label-add ${swarmHoldLabel}=false`,
  edit: `temporarily add ${swarmHoldLabel}=false to deploy.labels`,
}

/** Returns a function that says why a task must wait. The function is valid for one scheduler pass. */
export function writerWaits(view: View): (task: Task) => string | undefined {
  const leavingIn = (tasks: readonly Task[]): LeavingByName =>
    Map.groupBy(
      tasks.flatMap((task) => leavingOf(view, task)),
      ({ name }) => name,
    )
  let leaving: LeavingByName | undefined
  const everywhere = (): LeavingByName => (leaving ??= leavingIn(view.all('task')))
  return ({ serviceId, spec, serviceLabels, nodeId }) => {
    const [stack, names] = [serviceLabels[namespaceLabel], writtenData(spec)]
    const service = view.get('service', serviceId)
    if (service?.swarmHold !== undefined)
      return explainSwarmHold(service.swarmHold, changeAdvice(service.spec, holdEnd))
    if (
      service === undefined ||
      stack === undefined ||
      names.length === 0 ||
      isSharing(service.spec)
    )
      return undefined
    for (const id of service.awaitedWriters ?? []) {
      const other = view.get('service', id)?.spec
      if (other === undefined) continue
      const name = heldData(other, names)
      if (name === undefined) continue
      const reason = `because that service has left the stack's files but still writes to ${describeVolume(name)}; deploy with --prune. ${sharingAdvice}`
      return formatTaskWait({ type: 'removal', service: other.name, reason })
    }
    // The same name on another box of a fleet is other data.
    const writers =
      nodeId !== undefined && isOnEachNode(serviceLabels)
        ? leavingIn(view.tasksOfNode(nodeId))
        : everywhere()
    for (const { task: other, name } of names.flatMap((each) => writers.get(each) ?? [])) {
      if (other.serviceId === serviceId || other.serviceLabels[namespaceLabel] !== stack) continue
      if (isWanted(other) && hasShared(view, serviceId, { task: other, name })) continue
      return formatTaskWait(writerWait(taskName(other), name))
    }
    return undefined
  }
}

type LeavingByName = ReadonlyMap<string, readonly Leaving[]>

interface Leaving {
  readonly task: Task
  readonly name: string
}

/** Lists the data that a task writes to although its service has given that data up. */
function leavingOf(view: View, task: Task): readonly Leaving[] {
  if (task.status.state === 'pending' || isEnded(task.status.state)) return []
  const now = view.get('service', task.serviceId)?.spec
  // A slow or paused update leaves outdated tasks running.
  const kept = new Set(now && (isWanted(task) ? writtenData(now.task) : allHeldData(now)))
  return writtenData(task.spec).flatMap((name) => (kept.has(name) ? [] : { task, name }))
}

/** Reports whether the service has run on the data at the same time as the other task. */
function hasShared(view: View, id: ServiceId, { task, name }: Leaving): boolean {
  const { runningSinceMs = Infinity } = task.status
  return view
    .tasksOfService(id)
    .some(
      ({ spec, status }) =>
        writtenData(spec).includes(name) &&
        status.runningSinceMs !== undefined &&
        (!isEnded(status.state) || status.atMs > runningSinceMs),
    )
}
