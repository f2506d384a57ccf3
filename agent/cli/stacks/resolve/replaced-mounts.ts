// A container keeps the file or directory that it has mounted, even after "sed -i" or a new clone has
// put another one at that path. A deployment on the node finds such containers and replaces their
// tasks. Writes into a mounted file or directory already reach the container, and replace nothing.
// Most programs do not read a configuration file again, so the deployment points out such an edit.

import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { type BindUse, hasContent } from '../../../../core/compose/service/bind-uses.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { scopedName } from '../../../../core/object/stack-names.ts'
import { isWithin } from '../../../../core/object/volume/task-storage.ts'
import { restartCommand } from '../../../../core/spec/service-advice.ts'
import { formatFilters } from '../../api.ts'
import type { ServiceJson, TaskJson } from '../../api-json.ts'
import type { CommandContext } from '../../command.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { stackFilter } from '../stack-list.ts'
import type { LoadedFiles } from './compose-files.ts'

/** The container label with the ID of the last task that had an outdated mount. */
const remountedLabel = 'io.skep.stack.remounted'

interface Deployment {
  readonly stack: string
  readonly services: readonly ServiceJson[]
  readonly uses: readonly BindUse[]
  /** The node on which the command runs, if any. */
  readonly nodeId: string | undefined
}

/** Returns the file with a new `remountedLabel` where it is needed. Other services keep their label. */
export async function withRemounts(
  context: CommandContext,
  file: ComposeFile,
  { stack, services, uses, nodeId }: Deployment,
): Promise<Pick<LoadedFiles, 'file' | 'editNotes'>> {
  const tasks =
    nodeId === undefined || services.length === 0 || uses.length === 0
      ? []
      : await context.api.get<readonly TaskJson[]>('/tasks', {
          query: {
            filters: formatFilters(
              stackFilter(stack, { node: [nodeId], 'desired-state': ['running'] }),
            ),
          },
        })
  const deployed = new Map(services.map((each) => [each.Spec?.Name, each]))
  const tasksOf = Map.groupBy(tasks, ({ ServiceID }) => ServiceID)
  const usesOf = Map.groupBy(uses, ({ key }) => key)
  const labelled = { ...file.services }
  const editNotes = new Map<string, string>()
  for (const [key, service] of Object.entries(file.services)) {
    const name = scopedName(stack, key)
    const { ID, Spec } = deployed.get(name) ?? {}
    const mounting = {
      service: { name, labels: Spec?.Labels ?? {} },
      tasks: tasksOf.get(ID) ?? [],
      uses: usesOf.get(key) ?? [],
    }
    const note = await describeEdits(context, mounting)
    if (note !== undefined) editNotes.set(name, note)
    const value =
      (await findOutdatedTask(context, mounting)) ??
      Spec?.TaskTemplate?.ContainerSpec?.Labels?.[remountedLabel]
    if (value === undefined) continue
    labelled[key] = { ...service, labels: { ...service.labels, [remountedLabel]: value } }
  }
  return { file: { ...file, services: labelled }, editNotes }
}

/** A deployed service, with its tasks on this node. */
interface Mounting {
  readonly service: Pick<ServiceSpec, 'name' | 'labels'>
  readonly tasks: readonly TaskJson[]
  readonly uses: readonly BindUse[]
}

async function findOutdatedTask(
  { io }: CommandContext,
  { service, tasks, uses }: Mounting,
): Promise<string | undefined> {
  const { isReplaced } = await io.localFiles()
  // The program itself may replace a path that lies in one of its writable directories.
  const outer = uses.filter(
    ({ path }) =>
      !uses.some((each) => each.isWritable && each.path !== path && isWithin(path, each.path)),
  )
  for (const task of tasks) {
    const pid = task.Status?.ContainerStatus?.PID ?? 0
    const isOutdated = (use: BindUse): boolean => {
      const target = targetIn(task, use)
      return target !== undefined && (use.local === 'missing' || isReplaced(pid, use.path, target))
    }
    const replaced = pid === 0 ? [] : outer.filter(isOutdated)
    if (replaced.length === 0) continue
    const lost = uses
      .filter(isOutdated)
      .filter(
        (use) =>
          use.local === 'missing' ||
          (use.isWritable && (!hasContent(use) || use.local === 'empty file')),
      )
    if (lost.length === 0) {
      writeLine(
        io.stderr,
        `Service ${service.name} needs new tasks to mount the new ${namesOf(replaced)}.`,
      )
      return task.ID
    }
    writeWarning(
      io,
      `Service ${service.name} still uses the previous ${namesOf(replaced)}, and its next task would find no data in ${namesOf(lost)}. Move the data back, and deploy again. To continue WITHOUT THE EXISTING DATA, create any missing path and run "${restartCommand(service)}".`,
    )
    break
  }
  return undefined
}

/** Names the read-only files of the project that were edited in place while a task was running. */
async function describeEdits(
  { io }: CommandContext,
  { service, tasks, uses }: Mounting,
): Promise<string | undefined> {
  const { find, isReplaced } = await io.localFiles()
  const isEditedIn = (task: TaskJson, use: BindUse): boolean => {
    const { State, Timestamp = '', ContainerStatus } = task.Status ?? {}
    const target = targetIn(task, use)
    if (State !== 'running' || target === undefined) return false
    // A file from a machine whose clock was ahead must not cause this note after every restart.
    const { modifiedAtMs = 0 } = find(use.path, true) ?? {}
    const isNewer = modifiedAtMs > Date.parse(Timestamp) && modifiedAtMs <= io.now()
    return isNewer && !isReplaced(ContainerStatus?.PID ?? 0, use.path, target)
  }
  const edited = uses
    .filter(({ name, local, isWritable }) => name !== undefined && local === 'file' && !isWritable)
    .filter((use) => tasks.some((task) => isEditedIn(task, use)))
  if (edited.length === 0) return undefined
  return `An edit of ${namesOf(edited)} does not restart service ${service.name}. If its program reads files only when it starts, run "${restartCommand(service)}".`
}

function targetIn({ Spec }: TaskJson, { path }: BindUse): string | undefined {
  return Spec?.ContainerSpec?.Mounts?.find(({ Source }) => Source === path)?.Target
}

function namesOf(uses: readonly BindUse[]): string {
  return [...new Set(uses.map(({ name, path }) => name ?? path))].join(', ')
}
