// This controller keeps the ingress ports of tasks up to date. The ports belong to the node's proxy
// rather than the container, so they can change without restarting the task.

import { equal } from '../base/equal.ts'
import { isHostMode, listenerKey, type PortConfig, type Service } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { ControlPass } from './controller.ts'
import { isActive, unendedOf } from './slots.ts'
import { hostPorts } from './task-change.ts'

/** Copies the service's current ingress ports to its active tasks. */
export function followIngress(pass: ControlPass, service: Service): void {
  const ingress = service.endpoint.ports.filter((port) => !isHostMode(port))
  for (const task of unendedOf(pass.draft.tasksOfService(service.id))) {
    if (!isActive(task) || equal(task.ports, service.endpoint.ports)) continue
    const ports = [...hostPorts(task.ports), ...ingress]
    if (!samePorts(ports, task.ports)) {
      pass.draft.put<Task>({ ...task, ports })
    }
  }
}

function samePorts(a: Task['ports'], b: Task['ports']): boolean {
  if (equal(a, b)) return true
  const keyOf = (port: PortConfig): string => `${listenerKey(port)} ${port.targetPort}`
  const others = Map.groupBy(b, keyOf)
  const isKept = (port: PortConfig) => others.get(keyOf(port))?.some((other) => equal(port, other))
  return a.length === b.length && a.every(isKept)
}
