// `stack deploy` keeps the services of a Compose project on the node that has their host paths. It
// names that node, their home, in a label and in a placement constraint. The label tells that
// constraint from the user's constraints, so that the home can follow the data when the data moves.

import { record } from '../base/loose-json.ts'
import type { Labels } from '../object/meta.ts'
import type { ServiceSpec, TaskSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { hostPathsLabel } from '../object/volume/volume.ts'

/** The value of `hostPathsLabel`. */
export interface HostPathsRecord {
  readonly node?: string
  /** The source on the node for each name of a project's path, or `sent`. */
  readonly paths: Readonly<Record<string, string>>
}

export const sent = 'sent'

/** Parses a value of `hostPathsLabel`, and leaves out whatever is invalid. */
export function parseHostPaths(text = '{}'): HostPathsRecord {
  try {
    const { node, paths } = record(JSON.parse(text))
    const valid = Object.entries(record(paths)).flatMap(([name, source]) =>
      typeof source === 'string' && (source === sent || source.startsWith('/'))
        ? [[name, source] as const]
        : [],
    )
    return { ...(typeof node === 'string' ? { node } : {}), paths: Object.fromEntries(valid) }
  } catch {
    return { paths: {} }
  }
}

/** Returns the ID of a service's home, if it has one. */
export function homeOf(labels: Labels): string | undefined {
  return parseHostPaths(labels[hostPathsLabel]).node
}

export function homeConstraint(nodeId: string): string {
  return `node.id==${nodeId}`
}

/** Returns the task with only the constraints that the user wrote. */
export function withoutHome(task: Task): Task {
  const home = homeOf(task.serviceLabels)
  return home === undefined ? task : { ...task, spec: replaceHome(task.spec, home, []) }
}

type Homed = Pick<ServiceSpec, 'labels' | 'task'>

/** Returns the spec with the home `to`, if its home is `from`. */
export function withHome<T extends Homed>(
  spec: T,
  { from, to }: { readonly from: string; readonly to: string },
): T {
  const known = parseHostPaths(spec.labels[hostPathsLabel])
  if (known.node !== from) return spec
  return {
    ...spec,
    labels: { ...spec.labels, [hostPathsLabel]: JSON.stringify({ ...known, node: to }) },
    task: replaceHome(spec.task, from, [homeConstraint(to)]),
  }
}

/** Replaces only one constraint, because the user may have written the same one. */
function replaceHome(spec: TaskSpec, home: string, replacement: readonly string[]): TaskSpec {
  const { constraints = [] } = spec.placement ?? {}
  const at = constraints.lastIndexOf(homeConstraint(home))
  if (at < 0) return spec
  return {
    ...spec,
    placement: { ...spec.placement, constraints: constraints.toSpliced(at, 1, ...replacement) },
  }
}
