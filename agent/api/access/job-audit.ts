// Records who requests a job on backups. Such a job does not change the cluster state, so no command
// would otherwise record it.

import { reasonOf } from '../../../core/base/error.ts'
import type { AuditedJob } from '../../../core/object/access/audit.ts'
import { isInUse } from '../../../core/store/level.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'

/**
 * Without `volume`, the job concerns the cluster state. Backups matter most when the cluster is
 * failing, so a job that cannot be recorded is logged instead, and still runs. The result is
 * then a warning for the user.
 */
export async function auditJob(
  { api: { backend, access, log } }: ClusterRequestContext,
  job: AuditedJob,
): Promise<string | undefined> {
  const { view, ageMs } = backend.stale()
  if (!isInUse(view, 'audit-trail')) return undefined
  const reason =
    ageMs > 0
      ? 'the cluster has no leader'
      : await backend.submit({ type: 'job.requested', ...job }).then(() => undefined, reasonOf)
  if (reason === undefined) return undefined
  log('warn', 'audit.missed', { ...access?.author, ...job, reason })
  return `This job appears in the manager's log, but not in the audit trail: ${reason}`
}
