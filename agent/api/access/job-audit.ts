// Records who requests a job on backups, or access to a node's host. Such a request does not change the
// cluster state, so no command would otherwise record it.

import { reasonOf } from '../../../core/base/error.ts'
import type { Command } from '../../../core/command/command.ts'
import type { AuditedJob } from '../../../core/object/access/audit.ts'
import { isInUse } from '../../../core/store/level.ts'
import type { ApiContext, ClusterRequestContext } from '../cluster-context.ts'

/**
 * Without `volume`, the job concerns the cluster state. Backups matter most when the cluster is
 * failing, so a job that cannot be recorded is logged instead, and still runs. The result is
 * then a warning for the user.
 */
export function auditJob(
  { api }: ClusterRequestContext,
  job: AuditedJob,
): Promise<string | undefined> {
  return auditRequest(api, { type: 'job.requested', ...job })
}

export async function auditRequest(
  { backend, access, log }: ApiContext,
  command: Extract<Command, { type: 'job.requested' | 'host.accessed' }>,
): Promise<string | undefined> {
  const { view, ageMs } = backend.stale()
  if (!isInUse(view, 'audit-trail')) return undefined
  const reason =
    ageMs > 0
      ? 'the cluster has no leader'
      : await backend.submit(command).then(() => undefined, reasonOf)
  if (reason === undefined) return undefined
  const { type: _type, ...request } = command
  log('warn', 'audit.missed', { ...access?.author, ...request, reason })
  return `This job appears in the manager's log, but not in the audit trail: ${reason}`
}
