// Names the services that a loss of quorum affects. Only a leader marks nodes as down and replaces
// their tasks, so the stored state still shows the tasks of unreachable managers as running.

import { nodeName } from '../object/node.ts'
import type { View } from '../store/view.ts'
import type { Consequence, StatusContext } from './condition.ts'
import { watchedServices } from './watched-services.ts'
import { formatNames } from './wording.ts'

/** Returns the services with tasks on unreachable managers. Those without any other task come first. */
export function findAffectedServices(
  view: View,
  { silentManagers }: StatusContext,
): readonly Consequence[] {
  const affected = watchedServices(view).flatMap(({ id, spec: { name } }) => {
    const tasks = view.tasksOfService(id).filter(({ desiredState }) => desiredState === 'running')
    const nodes = tasks.flatMap(({ nodeId }) => view.get('node', nodeId ?? '') ?? [])
    const lost = nodes.filter((node) => silentManagers?.has(node.id) === true)
    if (lost.length === 0) return []
    const names = formatNames([...new Set(lost.map(nodeName))].sort())
    const isWhole = lost.length === nodes.length
    const message = isWhole
      ? `${name} may be down, because it ran only on ${names}.`
      : `${name} may have lost ${lost.length} of its ${nodes.length} tasks, which ran on ${names}.`
    return { id, name, message, isWhole }
  })
  return affected
    .sort((a, b) => Number(b.isWhole) - Number(a.isWhole) || (a.name < b.name ? -1 : 1))
    .map(({ id, name, message }) => ({
      id: `leader:${id}`,
      kind: 'service',
      subject: name,
      serviceId: id,
      message,
    }))
}
