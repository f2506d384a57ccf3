// Applies a new spec to a service. Both user commands and automatic rollbacks use this code.

import { allocateVips } from '../allocate/addresses.ts'
import { allocatePorts } from '../allocate/ports.ts'
import { defined } from '../base/defined.ts'
import { equal } from '../base/equal.ts'
import { isHostLabel } from '../object/domains/host-labels.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import { isStopped, withoutStop } from '../spec/stopped.ts'
import type { Draft } from '../store/draft.ts'
import { findTakenRoute } from '../store/hosts.ts'
import { changedJob } from './jobs.ts'
import { isTaskChange } from './task-change.ts'
import { isHalted, isUnfinished } from './update-settings.ts'

/** Stores a new spec. The update controller notices the change through `specVersion`. */
export function putSpec(
  draft: Draft,
  change: {
    readonly service: Service
    readonly spec: ServiceSpec
    readonly previousSpec: ServiceSpec | undefined
    readonly unattended?: Service['unattended']
  },
): Service {
  const { service, spec, previousSpec } = change
  const { previousSpec: _before, losses: _losses, updateStatus, unattended, ...rest } = service
  // Keep the status of an unfinished update if the change affects no existing task, for example
  // if only labels or the replica count change. The status of a finished update is cleared,
  // because waiting clients would mistake that status for the result of this change. The status
  // of a paused update is also cleared if the spec is identical, because Docker users resume an
  // update by sending the same spec again.
  const isContinued =
    !isTaskChange(service.spec, spec) &&
    isUnfinished(updateStatus) &&
    !(isHalted(updateStatus) && equal(service.spec, spec))
  const isRelease = isTaskChange(withoutStop(service.spec), withoutStop(spec))
  return draft.put<Service>({
    ...rest,
    ...(isRelease && { releasedAtMs: draft.nowMs }),
    ...(isRelease && isStopped(service.spec) && { changedWhileStopped: draft.index }),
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
        spec,
        had: service.endpoint.ports,
      }),
    },
    ...defined({ previousSpec }),
    ...defined(isContinued ? { updateStatus, unattended } : { unattended: change.unattended }),
  })
}

/**
 * Returns the spec for an automatic rollback. If another service has since taken one of the old
 * host names, the returned spec keeps the current host name labels. The conflict cannot be treated
 * as an error, because the tasks must still be rolled back and no client is waiting for a response.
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
