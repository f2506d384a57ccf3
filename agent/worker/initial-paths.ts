// Creates a task's writable project paths from their initial files (core/object/initial-files.ts).

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { initialRootsOf, projectsDirectory } from '../../core/object/initial-files.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import type { Task } from '../../core/object/task.ts'
import { cleanPath, isWithin } from '../../core/object/volume/task-storage.ts'
import type { NewEntry } from '../base/path-moves.ts'
import { accessPath } from '../base/path-process.ts'

/** Flushing a copy also waits for the other writes to its file system. */
const flushMsMax = 5 * 60_000

/** An existing path is never changed. Throws `invalid-argument` or `failed-precondition`. */
export async function createInitialPaths(
  { spec, serviceLabels, directories = [] }: Task,
  entriesOf: (root: string) => readonly NewEntry[],
): Promise<void> {
  const project = `${projectsDirectory}/${serviceLabels[namespaceLabel]}`
  const used = directories.flatMap(({ name, isNew }) => (isNew ? [] : name))
  for (const root of initialRootsOf(spec.container)) {
    if (cleanPath(root) !== root || !isWithin(root, `${project}/data`))
      throw new CodedError(
        'invalid-argument',
        `the initial files of ${root} must be inside ${project}/data`,
      )
    // If a directory that tasks have used is gone, the initial files must not pass for its data.
    if (used.some((name) => isWithin(name, root)) || (await exists(root))) continue
    const outer = await Promise.all(used.filter((name) => isWithin(root, name)).map(exists))
    if (outer.includes(false)) continue
    await accessPath('createIfAbsent', [project, root, entriesOf(root)], {
      timeoutMs: flushMsMax,
    }).catch((cause: unknown) => {
      throw new CodedError(
        'failed-precondition',
        `the node cannot create ${root}: ${reasonOf(cause)}`,
        { cause },
      )
    })
  }
}

async function exists(path: string): Promise<boolean> {
  return (await accessPath('describe', [path])) !== undefined
}
