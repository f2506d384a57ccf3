// `stack deploy` keeps the services of a Compose project on one node, their home, which it names in a
// label. A service with host paths also gets a placement constraint, which released leaders obey. The
// label distinguishes that constraint from the user's, so that the home can follow the data.

import { record } from '../base/loose-json.ts'
import { memoized } from '../base/maps.ts'
import type { Labels } from '../object/meta.ts'
import type { ServiceSpec, TaskSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import { hostPathsLabel } from '../object/volume/volume.ts'

/** The value of `hostPathsLabel`. */
export interface HostPathsRecord {
  readonly node?: string
  /** True if the service stays with the other services of its stack that have the same home. */
  readonly isStackHome?: true
  /** The source on the node for each name of a project's path, or `sent`. */
  readonly paths: Readonly<Record<string, string>>
}

export const sent = 'sent'

/** Parses a value of `hostPathsLabel`, and leaves out whatever is invalid. */
export function parseHostPaths(text = '{}'): HostPathsRecord {
  try {
    const { node, isStackHome, paths } = record(JSON.parse(text))
    const valid = Object.entries(record(paths)).flatMap(([name, source]) =>
      typeof source === 'string' && (source === sent || source.startsWith('/'))
        ? [[name, source] as const]
        : [],
    )
    return {
      ...(typeof node === 'string' && { node }),
      ...(isStackHome === true && { isStackHome }),
      paths: Object.fromEntries(valid),
    }
  } catch {
    return { paths: {} }
  }
}

/** Returns the ID of a service's home, if it has one. */
export function homeOf(labels: Labels): string | undefined {
  return recordOf(labels).node
}

const recordOf = memoized((labels: Labels) => parseHostPaths(labels[hostPathsLabel]))

/**
 * Returns the home that the service shares with its stack. A user who adds replicas or a placement to
 * the deployed service releases it from that home.
 */
export function stackHomeOf({ labels, mode, task }: ServiceSpec): string | undefined {
  const { node = '', isStackHome } = recordOf(labels)
  if (isStackHome !== true) return undefined
  const { constraints = [], preferences = [] } = task.placement ?? {}
  const isPlaced = preferences.length > 0 || constraints.some((one) => one !== homeConstraint(node))
  const isSingle = mode.type === 'replicated' ? mode.replicas <= 1 : mode.type === 'replicated-job'
  return isSingle && !isPlaced ? node : undefined
}

/** Reports whether host paths hold the service on its home. */
export function isBoundToHome({ labels, task }: Homed): boolean {
  return task.placement?.constraints?.includes(homeConstraint(homeOf(labels) ?? '')) === true
}

export function homeConstraint(nodeId: string): string {
  return `node.id==${nodeId}`
}

/** Returns the task with only the constraints that the user wrote. */
export function withoutHome(task: Task): Task {
  const home = homeOf(task.serviceLabels)
  return home === undefined ? task : { ...task, spec: replaceHome(task.spec, home, []) }
}

export function writtenConstraints(task: Task): readonly string[] {
  return withoutHome(task).spec.placement?.constraints ?? []
}

/** Works like `writtenConstraints` for a service. */
export function constraintsOf({ labels, task }: Homed): readonly string[] {
  const home = homeOf(labels)
  return (home === undefined ? task : replaceHome(task, home, [])).placement?.constraints ?? []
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
