// Spec change: how a service takes on a new spec, whoever asks: a user, or a failed update that
// goes back.

import { allocateVips } from '../allocate/addresses.ts'
import { allocatePorts } from '../allocate/ports.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { nsPerMs } from '../base/time.ts'
import { fullUpdate } from '../object/defaults.ts'
import { isHostLabel } from '../object/host-labels.ts'
import type { Service, ServiceSpec, UpdateStatus } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import type { Draft } from '../store/draft.ts'
import { findTakenRoute } from '../store/hosts.ts'
import { changedJob } from './jobs.ts'
import { isDirty, isTaskChange, slotsOf } from './slots.ts'

/** Writes a new spec; the update controller sees by `specVersion` that there is work. */
export function putSpec(
  draft: Draft,
  change: {
    readonly service: Service
    readonly spec: ServiceSpec
    readonly previousSpec: ServiceSpec | undefined
  },
): Service {
  const { service, spec, previousSpec } = change
  const { previousSpec: _before, updateStatus: _status, ...rest } = service
  return draft.put<Service>({
    ...rest,
    spec,
    specVersion: draft.index,
    ...(service.job === undefined ? {} : { job: changedJob(service, spec, draft) }),
    endpoint: {
      virtualIps: allocateVips(draft, {
        id: service.id,
        spec,
        had: service.endpoint.virtualIps,
      }),
      ports: allocatePorts(draft, {
        serviceId: service.id,
        wanted: spec.endpoint?.ports ?? [],
        had: service.endpoint.ports,
      }),
    },
    ...defined({ previousSpec }),
    // A change that touches no task (labels, replicas) leaves an update alone that is not over. One that
    // is over is forgotten: clients that wait for the change would take its end for that of the change. So is
    // one that is paused, if nothing changes at all: that is how docker's users have it go on.
    ...(!isTaskChange(service.spec, spec) &&
    isOpen(service.updateStatus) &&
    !(/paused$/.test(service.updateStatus.state) && equal(service.spec, spec))
      ? { updateStatus: service.updateStatus }
      : {}),
  })
}

/**
 * The spec that a failed update goes back to. Where another service has one of its host names by now, the service
 * keeps those that it has: nobody would hear a refusal, and the tasks must go back all the same.
 */
export function withoutTakenHosts(
  draft: Draft,
  service: Service,
  target: ServiceSpec,
): ServiceSpec {
  if (findTakenRoute(draft, target, service.id) === undefined) return target
  const labels = Object.fromEntries([
    ...Object.entries(target.labels).filter(([label]) => !isHostLabel(label)),
    ...Object.entries(service.spec.labels).filter(([label]) => isHostLabel(label)),
  ])
  return { ...target, labels }
}

/** True for an update that runs, or is paused. */
function isOpen(status: UpdateStatus | undefined): status is UpdateStatus {
  return status !== undefined && !/completed$/.test(status.state)
}

/** True if every slot has run its newest spec for the monitoring time: fit to roll back to. */
export function isHealthy(service: Service, tasks: readonly Task[], nowMs: number): boolean {
  const { monitorNs } = fullUpdate(service.spec.update)
  const slots = slotsOf(tasks)
  return (
    slots.length > 0 &&
    slots.every((slot) =>
      slot.active.some(
        (task) =>
          !isDirty(service, task) &&
          task.status.state === 'running' &&
          nowMs - (task.status.runningSinceMs ?? nowMs) >= monitorNs / nsPerMs,
      ),
    )
  )
}
