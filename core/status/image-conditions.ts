// Reports automatic image updates that were rolled back, and services whose checks for a new image
// keep failing or being skipped.

import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'
import { dayMs } from '../base/time.ts'
import { imagePolicyOf } from '../object/image-policy.ts'
import type { Service } from '../object/service.ts'
import { currentRollback } from '../spec/image-policy.ts'
import type { View } from '../store/view.ts'
import { checkEach, describeService } from './check.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { asSentence, formatAge } from './wording.ts'

/** A site may be offline for a weekend without an alert. */
const failingMsMin = 3 * dayMs
/** A rollback that happens on a Friday night is still shown on Monday. */
const rollbackShownMs = 3 * dayMs

export function findImageConditions(view: View, context: StatusContext): readonly FoundCondition[] {
  const { nowMs } = context
  return checkEach(view.all('service'), { context, describe: describeService }, (service) =>
    imagePolicyOf(service.spec.labels) === undefined
      ? []
      : [...rolledBack(service, nowMs), ...checksFail(service, nowMs)],
  )
}

function rolledBack(service: Service, nowMs: number): readonly FoundCondition[] {
  const { id, spec, imageUpdates } = service
  const rollback = currentRollback(service)
  if (rollback === undefined || nowMs - rollback.atMs >= rollbackShownMs) return []
  const [name, digest = ''] = rollback.failedImage.split('@')
  const isRejected = imageUpdates?.rejected.includes(digest) === true
  const reason = sanitizeText(rollback.reason, limits.reasonCharactersMax)
  return [
    {
      // Each failed image has its own ID, and therefore its own alert.
      id: `image-update:${id}:${digest}`,
      kind: 'image-update',
      subject: spec.name,
      serviceId: id,
      title: `${spec.name}: automatic update rolled back`,
      message: `${spec.name}: The automatic update to ${name} (${digest.slice(0, 19)}) was rolled back ${asSentence(reason)}`,
      sinceMs: rollback.atMs,
      isUrgent: false,
      follows: [],
      help: isRejected
        ? 'This image is not tried again, but a newer image will be. To see why it failed, run:'
        : 'The image never ran, so the next check tries it again. To see its tasks, run:',
      command: `agent service ${isRejected ? 'logs --tail 20' : 'ps --no-trunc'} ${spec.name}`,
    },
  ]
}

function checksFail({ id, spec, imageUpdates }: Service, nowMs: number): readonly FoundCondition[] {
  const { failedCheck } = imageUpdates ?? {}
  const patienceMs = failedCheck?.isHeld ? 0 : failingMsMin
  if (failedCheck === undefined || nowMs - failedCheck.sinceMs < patienceMs) return []
  if (spec.mode.type === 'replicated' && spec.mode.replicas === 0) return []
  return [
    {
      id: `image-update:${id}`,
      kind: 'image-update',
      subject: spec.name,
      serviceId: id,
      title: `${spec.name} gets no automatic updates`,
      message: failedCheck.isHeld
        ? `${spec.name} keeps its current image, because ${failedCheck.reason}`
        : `${spec.name} keeps its current image, because its checks for a new image have ${failedCheck.isSkipped ? 'been skipped' : 'failed'} for ${formatAge(nowMs - failedCheck.sinceMs)}: ${failedCheck.reason}`,
      sinceMs: failedCheck.sinceMs + patienceMs,
      isUrgent: false,
      follows: [],
    },
  ]
}
