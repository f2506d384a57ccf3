// A container keeps the file or directory that it has mounted, even after "sed -i" or a new clone has
// put another one at that path. A deployment on the node finds such containers and replaces their
// tasks. Writes into a mounted file or directory already reach the container, and replace nothing.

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
): Promise<ComposeFile> {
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
  for (const [key, service] of Object.entries(file.services)) {
    const name = scopedName(stack, key)
    const { ID, Spec } = deployed.get(name) ?? {}
    const value =
      (await findOutdatedTask(
        context,
        { name, labels: Spec?.Labels ?? {} },
        tasksOf.get(ID) ?? [],
        usesOf.get(key) ?? [],
      )) ?? Spec?.TaskTemplate?.ContainerSpec?.Labels?.[remountedLabel]
    if (value === undefined) continue
    labelled[key] = { ...service, labels: { ...service.labels, [remountedLabel]: value } }
  }
  return { ...file, services: labelled }
}

async function findOutdatedTask(
  { io }: CommandContext,
  service: Pick<ServiceSpec, 'name' | 'labels'>,
  tasks: readonly TaskJson[],
  uses: readonly BindUse[],
): Promise<string | undefined> {
  const { isReplaced } = await io.localFiles()
  // The program itself may replace a path that lies in one of its writable directories.
  const outer = uses.filter(
    ({ path }) =>
      !uses.some((each) => each.isWritable && each.path !== path && isWithin(path, each.path)),
  )
  for (const { ID, Spec, Status } of tasks) {
    const pid = Status?.ContainerStatus?.PID ?? 0
    const mounted = (use: BindUse) =>
      Spec?.ContainerSpec?.Mounts?.find(({ Source }) => Source === use.path)?.Target
    const isOutdated = (use: BindUse): boolean => {
      const target = mounted(use)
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
      return ID
    }
    writeWarning(
      io,
      `Service ${service.name} still uses the previous ${namesOf(replaced)}, and its next task would find no data in ${namesOf(lost)}. Move the data back, and deploy again. To continue WITHOUT THE EXISTING DATA, create any missing path and run "${restartCommand(service)}".`,
    )
    break
  }
  return undefined
}

function namesOf(uses: readonly BindUse[]): string {
  return [...new Set(uses.map(({ name, path }) => name ?? path))].join(', ')
}
