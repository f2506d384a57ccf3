// Applies the rule of writers.ts to two services that reach one directory by different names, such as
// a renamed directory, a symbolic link, a bind mount, or a volume that is bound to the directory.

import { equal } from '../base/equal.ts'
import { indexBy, memoized, setOf } from '../base/maps.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Mount, ServiceSpec, TaskSpec } from '../object/service.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import { boundDevice } from '../object/volume/volume.ts'
import { isSameProgram, projectSources, serviceKeyOf } from './writers.ts'

/** The parts of a service's spec that its tasks carry too. */
export type WriterSpec = Pick<ServiceSpec, 'name' | 'labels' | 'task'>

export interface NamedWrite {
  readonly spec: WriterSpec
  /** One of the names that `writtenData` returns for the spec. */
  readonly source: string
}

/** Reports whether `isSameProject` can be true for any data of the two services. */
export function mayBeSameProject(a: WriterSpec, b: WriterSpec): boolean {
  return [a, b].every((spec) => projectSources(spec).length > 0) || isSameService(a, b)
}

/**
 * Reports whether two services that write to one directory belong to one project. Two projects may
 * each have a link to a common directory, such as ./media, so their paths alone prove nothing.
 *
 * `isMoved` means that the source of `b` no longer leads to the directory. `isNew` means that `a` does
 * not write there yet, so that a wrong suspicion stops nothing that runs.
 */
export function isSameProject(
  a: NamedWrite,
  b: NamedWrite,
  { isMoved, isNew = false }: { readonly isMoved: boolean; readonly isNew?: boolean },
): boolean {
  if (isExternal(mountOf(a)) || isExternal(mountOf(b))) return false
  const inProject = [a, b].filter(({ spec, source }) => setOf(projectSources(spec)).has(source))
  if (isSameService(a.spec, b.spec))
    return (
      isMoved || inProject.length > 0 || equal(a.spec.task.container.env, b.spec.task.container.env)
    )
  if (inProject.length < 2) return false
  if (isMoved || (isNew && isSameProgram(a.spec, b.spec))) return true
  // An image that the project builds is named after the stack, so the programs seem to differ.
  return serviceKeyOf(a.spec) === serviceKeyOf(b.spec) && mountOf(a)?.target === mountOf(b)?.target
}

function isSameService(a: WriterSpec, b: WriterSpec): boolean {
  return serviceKeyOf(a) === serviceKeyOf(b) && isSameProgram(a, b)
}

/** An external volume declares that others use it too. */
function isExternal(mount: Mount | undefined): boolean {
  return mount?.type === 'volume' && mount.volume?.labels?.[namespaceLabel] === undefined
}

const mountsOf = memoized(({ container: { mounts = [] } }: TaskSpec) =>
  indexBy(mounts, ({ type, source = '' }) => [type === 'bind' ? cleanPath(source) : source]),
)

function mountOf({ spec, source }: NamedWrite): Mount | undefined {
  return mountsOf(spec.task).get(source)?.[0]
}

/** Returns what a node must look up to find a source: a host path, or VOLUME[/SUBPATH]. */
export function locationOf(task: TaskSpec, source: string): string {
  const { driver, subpath } = mountsOf(task).get(source)?.[0]?.volume ?? {}
  const { device = source } = boundDevice(driver?.options ?? {})
  return subpath ? `${device}/${subpath}` : device
}
