// Lists what an access key may have left in the cluster. A service does not record its author, and a key
// can push its own records out of the audit trail, so the list has everything that the key could have changed.

import type { AccessKey } from '../../object/access/access-key.ts'
import type { Annotations } from '../../object/meta.ts'
import { nodeName } from '../../object/node.ts'
import { isOneOff } from '../../object/one-off.ts'
import { scheduleLabel } from '../../object/schedule.ts'
import { isJob, type ServiceSpec } from '../../object/service.ts'
import { belongsTo } from '../../object/stack.ts'
import { isEnded } from '../../object/task.ts'
import { isStopped } from '../../spec/stopped.ts'
import type { View } from '../../store/view.ts'

/** A service, or a task that has outlived its service. */
export interface RemainJson {
  readonly Kind:
    | 'service'
    | 'stopped service'
    | 'job'
    | 'scheduled job'
    | 'one-off job'
    | 'stopping task'
  readonly ID: string
  /** The name of the service. */
  readonly Name: string
  /** The node of a task. */
  readonly Node?: string
}

/** The result does not depend on whether the key is still valid. */
export function remainsOf(view: View, { rights, createdAtMs }: AccessKey): readonly RemainJson[] {
  const isReached = (spec: Annotations, changedAtMs: number): boolean =>
    rights.role === 'deploy'
      ? belongsTo(spec, rights.stack)
      : rights.role === 'admin' && changedAtMs >= createdAtMs
  const services = view
    .all('service')
    .filter(({ spec, updatedAtMs }) => isReached(spec, updatedAtMs))
    .map(({ id, spec }) => ({ Kind: kindOf(spec), ID: id, Name: spec.name }))
  // The author of a service chooses how long its tasks may take to stop.
  const tasks = view.all('task').flatMap((task): readonly RemainJson[] => {
    const { id, nodeId, serviceName: name, serviceLabels: labels } = task
    const { state } = task.status
    if (nodeId === undefined || (isEnded(state) && state !== 'orphaned')) return []
    if (view.get('service', task.serviceId) || !isReached({ name, labels }, task.updatedAtMs))
      return []
    const Node = nodeName(view.get('node', nodeId) ?? { id: nodeId })
    return [{ Kind: 'stopping task', ID: id, Name: name, Node }]
  })
  return [...services, ...tasks].sort((a, b) => (a.Name < b.Name ? -1 : 1))
}

/** Any author can set the label of one-off jobs, so the mode and the schedule take precedence. */
function kindOf(spec: ServiceSpec): RemainJson['Kind'] {
  if (isStopped(spec)) return 'stopped service'
  if (!isJob(spec.mode)) return 'service'
  if (spec.labels[scheduleLabel]) return 'scheduled job'
  return isOneOff(spec.labels) ? 'one-off job' : 'job'
}
