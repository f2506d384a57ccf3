// Finds the data that a service writes to, and the other services that write to the same data.
// Sharing that one set of files declares is intended, and so is sharing that already exists. A
// service with the label skep.volume.shared=true may always share its data.

import { equal } from '../base/equal.ts'
import { indexBy, memoized, setOf } from '../base/maps.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isJob, type ServiceSpec, type TaskSpec } from '../object/service.ts'
import { hasComposeRules } from '../object/stack.ts'
import { cleanPath, isSystemPath, isWithin } from '../object/volume/task-storage.ts'
import {
  describeVolume,
  hasPinLabel,
  hostPathsLabel,
  isDirectoryName,
  sharedVolumesLabel,
  staysWithData,
} from '../object/volume/volume.ts'
import { imageName, parseImage } from './image.ts'
import { homeOf, parseHostPaths } from './project-home.ts'
import { effectiveLabels } from './protections.ts'
import { withoutStop } from './stopped.ts'

/** The named volumes and the host paths, other than system paths, that tasks can write to. */
export const writtenData = memoized(({ container: { mounts = [] } }: TaskSpec): readonly string[] =>
  mounts.flatMap(({ type, source = '', readOnly, volume }) => {
    // These templates give each service a name of its own.
    if (readOnly || source === '' || /\{\{[^}]*\.(Service|Task\.(ID|Name))/.test(source)) return []
    if (type === 'volume') return volume?.driver?.options['type'] === 'tmpfs' ? [] : [source]
    return type === 'bind' && !isSystemPath(cleanPath(source)) ? [cleanPath(source)] : []
  }),
)

/** Returns the data that `spec` writes to and `before` did not, unless the service may share it. */
export function gainedData(spec: ServiceSpec, before: ServiceSpec | undefined): readonly string[] {
  const had = new Set(before && writtenData(before.task))
  const gained = writtenData(spec.task).filter((name) => !had.has(name))
  return gained.length > 0 && isSharing(spec) ? [] : gained
}

/** Returns the host paths that a replica leaves behind when it moves, unless the user has accepted that. */
export function unpinnedPaths(spec: ServiceSpec): readonly string[] {
  const paths = writtenData(spec.task).filter(isDirectoryName)
  if (paths.length === 0 || spec.mode.type !== 'replicated') return []
  const serviceLabels = effectiveLabels(spec)
  const isSettled =
    hasComposeRules(serviceLabels) ||
    hasPinLabel(serviceLabels) ||
    staysWithData({ spec: spec.task, serviceLabels })
  return isSettled ? [] : paths
}

export function isSharing(spec: ServiceSpec): boolean {
  return effectiveLabels(spec)[sharedVolumesLabel] === 'true'
}

/**
 * Returns the data to which the service keeps writing. A job writes only briefly. A stopped stack keeps
 * its data, because it can be started at any time.
 */
export function allHeldData(spec: ServiceSpec): readonly string[] {
  const { mode, task } = withoutStop(spec)
  return isJob(mode) || (mode.type === 'replicated' && mode.replicas === 0) ? [] : writtenData(task)
}

/** Returns the first of the names to which the service keeps writing. */
export function heldData(spec: ServiceSpec, names: readonly string[]): string | undefined {
  return allHeldData(spec).find((name) => setOf(names).has(name))
}

const writersIn = memoized((specs: readonly ServiceSpec[]) => indexBy(specs, allHeldData))

export const sharingAdvice = `If both are meant to write there, give the new service the label ${sharedVolumesLabel}=true`

/**
 * Explains why the service must not start, if another stack runs the same project on the same data.
 * `directory` is the project's directory, which only Skep's own client sends.
 */
export function projectConflict(
  spec: ServiceSpec,
  before: ServiceSpec | undefined,
  {
    others,
    directory = '',
  }: { readonly others: readonly ServiceSpec[]; readonly directory?: string },
): string | undefined {
  const stack = spec.labels[namespaceLabel]
  for (const name of stack === undefined ? [] : gainedData(spec, before)) {
    const isOfProject = (other: ServiceSpec): boolean =>
      [spec, other].every((each) => setOf(projectSources(each)).has(name))
        ? homeOf(other.labels) === homeOf(spec.labels)
        : isTwin(spec, other, { name, directory })
    const other = writersIn(others)
      .get(name)
      ?.find((each) => (each.labels[namespaceLabel] ?? stack) !== stack && isOfProject(each))
    if (other === undefined) continue
    return `a second writer could corrupt ${describeVolume(name)}, which is used by service ${other.name} of another stack. Deploy the project under that stack's name, or remove that stack first. ${sharingAdvice}`
  }
  return undefined
}

/** Reports whether two services look like one service of one file, deployed under two stack names. */
function isTwin(
  a: ServiceSpec,
  b: ServiceSpec,
  { name, directory }: { readonly name: string; readonly directory: string },
): boolean {
  const placeOf = (spec: ServiceSpec): unknown => [
    serviceKeyOf(spec),
    spec.task.placement?.constraints ?? [],
  ]
  if (!equal(placeOf(a), placeOf(b)) || !isSameProgram(a, b)) return false
  const { mounts = [], env } = a.task.container
  // A volume without the stack's label is external, which declares that others use it too.
  if (!isDirectoryName(name))
    return mounts.some(({ source, volume }) => source === name && volume?.labels?.[namespaceLabel])
  return (directory.length > 1 && isWithin(name, directory)) || equal(env, b.task.container.env)
}

/** Returns what follows the stack's name in the name of a service, such as "_db". */
export function serviceKeyOf({ name, labels }: Pick<ServiceSpec, 'name' | 'labels'>): string {
  return name.slice(labels[namespaceLabel]?.length)
}

/** Returns the node's paths that stand for paths inside the service's project directory. */
export const projectSources = memoized(
  ({ labels }: Pick<ServiceSpec, 'labels'>): readonly string[] => {
    const { paths } = parseHostPaths(labels[hostPathsLabel])
    return Object.entries(paths).flatMap(([name, source]) =>
      /^(\.\.|~)(\/|$)/.test(name) ? [] : source,
    )
  },
)

/** Reports whether two specs run the same command of the same image, in any version. */
export function isSameProgram(a: Pick<ServiceSpec, 'task'>, b: Pick<ServiceSpec, 'task'>): boolean {
  const programOf = ({ task: { container } }: Pick<ServiceSpec, 'task'>): unknown => {
    const image = parseImage(container.image)
    const name = image === undefined ? undefined : imageName(image)
    return [name, container.command ?? [], container.args ?? []]
  }
  return equal(programOf(a), programOf(b))
}
