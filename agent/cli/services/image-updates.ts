// Describes the automatic image updates of a service for `service ls` and `service inspect`.

import { imagePolicyOf, imageScheduleLabel } from '../../../core/object/image-policy.ts'
import type { ServiceJson } from '../api-json.ts'

/** Returns the cell of the UPDATES column, which is empty if the service does not follow its image. */
export function summarizeImageUpdates({ Spec, ImageUpdates }: ServiceJson): string {
  const policy = imagePolicyOf(Spec?.Labels ?? {})
  if (policy === undefined) return ''
  const check = ImageUpdates?.FailedCheck
  if (check !== undefined) return `${policy} (check ${check.Skipped ? 'skipped' : 'failed'})`
  return ImageUpdates?.LastRollback === undefined ? policy : `${policy} (rolled back)`
}

/** Returns the section of `service inspect --pretty`. */
export function formatImageUpdates({ Spec, ImageUpdates = {} }: ServiceJson): string {
  const labels = Spec?.Labels ?? {}
  const policy = imagePolicyOf(labels)
  if (policy === undefined) return ''
  const {
    RejectedDigests: rejected = [],
    LastRollback: rollback,
    FailedCheck: check,
  } = ImageUpdates
  return [
    '\nImage Updates:',
    `Follows:\t${policy}`,
    `Schedule:\t${labels[imageScheduleLabel] || 'nightly'}`,
    ...(check
      ? [`Check ${check.Skipped ? 'skipped' : 'failed'}:\tsince ${check.Since}: ${check.Reason}`]
      : []),
    ...(rollback ? [`Rolled back:\t${rollback.Image} at ${rollback.At} ${rollback.Reason}`] : []),
    ...rejected.map((digest) => `Rejected:\t${digest}`),
  ].join('\n ')
}
