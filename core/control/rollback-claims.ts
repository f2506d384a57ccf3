// Keeps a service's automatic rollback from reclaiming ports and data that have passed to another
// service in the meantime.

import { namespaceLabel } from '../object/name-scope.ts'
import { isHostMode, portsConflict, type Service, type ServiceSpec } from '../object/service.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { areDisjoint, scopeOf } from '../spec/serving-nodes.ts'
import { gainedData, heldData, writtenData } from '../spec/writers.ts'
import type { View } from '../store/view.ts'

/** Reports whether `target`, an earlier spec of the service, needs what another service now has. */
export function hasLostClaims(view: View, service: Service, target: ServiceSpec): boolean {
  const { id, spec, previousSpec = spec, updateStatus } = service
  const stack = spec.labels[namespaceLabel]
  const regained = stack === undefined ? [] : gainedData(target, spec)
  const hasPort = (other: Service): boolean =>
    !areDisjoint(scopeOf(target), scopeOf(other.spec)) &&
    other.endpoint.ports.some((used) =>
      portsOf(target).some(
        (port) => portsConflict(used, port) && !(isHostMode(used) && isHostMode(port)),
      ),
    )
  // Sharing that existed when the update began is intended.
  const wasShared = (other: Service, name: string): boolean =>
    writtenData(previousSpec.task).includes(name) &&
    view
      .tasksOfService(other.id)
      .some(
        (task) =>
          writtenData(task.spec).includes(name) &&
          (task.status.runningSinceMs ?? Infinity) < (updateStatus?.startedAtMs ?? 0),
      )
  const hasData = (other: Service): boolean =>
    other.spec.labels[namespaceLabel] === stack &&
    regained.some((name) => heldData(other.spec, [name]) && !wasShared(other, name))
  return view.all('service').some((other) => other.id !== id && (hasPort(other) || hasData(other)))
}
