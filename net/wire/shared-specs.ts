// Lets decoded tasks share their specs, as they do on the leader that has created them. The log and
// the snapshots repeat the spec in every version of every task, so a manager that has restarted or
// followed would otherwise need several times as much memory for a large service.

import { equal } from '../../core/base/equal.ts'
import type { Task } from '../../core/object/task.ts'

type Fields = Record<string, unknown>

const sharedKeys: readonly (keyof Task)[] = [
  'spec',
  'serviceLabels',
  'ports',
  'registryAuth',
  'serviceId',
  'serviceName',
]
/** The table starts anew when it has this many versions of services. */
const modelsMax = 1_000
/** One task of each version of a service. The references are weak, because specs may hold passwords. */
const models = new Map<string, WeakRef<Fields>>()

/** Modifies and returns a value that was just decoded. Only a task is affected, and it stays equal. */
export function shareSpec(object: unknown): unknown {
  if (!isFields(object) || object['kind'] !== 'task') return object
  const { serviceId, specVersion } = object
  if (typeof serviceId !== 'string' || typeof specVersion !== 'number') return object
  const id = `${serviceId} ${specVersion}`
  const model = models.get(id)?.deref()
  let isAlike = model !== undefined
  for (const key of sharedKeys) {
    if (model === undefined || object[key] === undefined) continue
    if (equal(object[key], model[key])) object[key] = model[key]
    else isAlike = false
  }
  if (models.size >= modelsMax) models.clear()
  if (!isAlike) models.set(id, new WeakRef(object))
  return object
}

/** Applies `shareSpec` to the objects in the data of a log entry. */
export function shareSpecsOfEntry(data: unknown): unknown {
  const changes = isFields(data) ? data['changes'] : undefined
  for (const change of Array.isArray(changes) ? changes : [])
    if (isFields(change)) shareSpec(change['object'])
  return data
}

function isFields(value: unknown): value is Fields {
  return typeof value === 'object' && value !== null
}
