// Implements the commands with which the leader reports its checks for new images. The leader asks
// the registry outside the state machine, so each command verifies its preconditions again.

import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { reasonToSkip } from '../control/images/image-updates.ts'
import { type ImagePolicyCommand, imagePolicyOf } from '../object/image-policy.ts'
import type { Service } from '../object/service.ts'
import { parseImage } from '../spec/image.ts'
import { withContainer } from '../spec/same-service.ts'
import type { Draft } from '../store/draft.ts'
import type { CommandAnswer } from './command.ts'
import { serviceOf, updateService } from './service.ts'

/** Starts an automatic update. Throws `conflict` if the update must not start now. */
export function followImage(
  draft: Draft,
  command: Extract<ImagePolicyCommand, { type: 'service.follow' }>,
): CommandAnswer {
  const service = checkedService(draft, command)
  const { id, version, spec: before, imageUpdates: { rejected = [] } = {} } = service
  const { image } = command
  const refuse = (reason: string): CodedError =>
    new CodedError('conflict', `service ${before.name} is not updated to ${image}: ${reason}`)
  if (rejected.includes(parseImage(image)?.digest ?? '')) throw refuse('the image was rolled back')
  const reason = reasonToSkip(draft, service)
  if (reason !== undefined) throw refuse(reason)
  const spec = {
    ...before,
    task: { ...before.task, container: { ...before.task.container, image } },
  }
  const answer = updateService(draft, {
    type: 'service.update',
    id,
    version,
    spec,
    rollback: false,
  })
  // An image that was still waiting for a node has not been tested, so no rollback may restore it.
  const isUntested = service.updateStatus?.state === 'updating'
  const restored = isUntested
    ? withContainer(before, { image: (service.healthySpec ?? before).task.container.image })
    : before
  const { registryAuth, previousRegistryAuth, ...updated } = serviceOf(draft, id)
  draft.put<Service>({
    ...updated,
    ...(command.isOwnLoginRefused ? {} : defined({ registryAuth, previousRegistryAuth })),
    // A failure restores this spec even if it fails too. An older image might not read today's data.
    healthySpec: restored,
    ...(isUntested && { previousSpec: restored }),
    unattended: 'image',
    imageUpdates: { rejected },
    updateStatus: { state: 'updating', startedAtMs: draft.nowMs, message: 'update in progress' },
  })
  return answer
}

export function noteImageCheck(
  draft: Draft,
  command: Extract<ImagePolicyCommand, { type: 'service.checked' }>,
): CommandAnswer {
  const service = checkedService(draft, command)
  const { rejected = [], rollback, failedCheck: before } = service.imageUpdates ?? {}
  const { fault: reason, isSkipped, isHeld } = command
  const failedCheck =
    reason === undefined
      ? undefined
      : { sinceMs: before?.sinceMs ?? draft.nowMs, reason, ...defined({ isSkipped, isHeld }) }
  draft.put<Service>({
    ...service,
    imageUpdates: { rejected, ...defined({ rollback, failedCheck }) },
  })
  return { id: service.id, warnings: [] }
}

function checkedService(draft: Draft, { id, specVersion }: ImagePolicyCommand): Service {
  const service = serviceOf(draft, id)
  if (service.specVersion === specVersion && imagePolicyOf(service.spec.labels)) return service
  const text = `service ${service.spec.name} has changed since its image was checked`
  throw new CodedError('conflict', text)
}
