// Applies container-storage.ts and nested-volumes.ts to the containers of the embedded runtime.

import type { NodeId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { Task } from '../../../core/object/task.ts'
import {
  type AnonymousVolume,
  cleanPath,
  type TaskStorage,
} from '../../../core/object/volume/task-storage.ts'
import { describeStorage } from '../container-storage.ts'
import { taskLabel } from '../labels.ts'
import { moveEarlierData, type NestedVolume } from '../nested-volumes.ts'
import type { SlotContainer } from '../replica-volumes.ts'
import { slotLabelsOf } from '../task-container.ts'
import type { PlacedVolumes } from '../volume-keeper.ts'
import type { ResolvedConfig } from './container.ts'
import type { ResolveContext } from './resolve-config.ts'
import type { Runtime } from './runtime.ts'

/** The directory of all volumes is not the task's data, like the path of Docker that it replaces. */
export function storageOf(
  config: ResolvedConfig,
  volumesDirectory?: string,
): Promise<TaskStorage | undefined> {
  const { mounts } = config
  return describeStorage({
    containerId: config.id,
    binds: mounts.flatMap((mount) =>
      mount.type === 'bind' && !mount.isReadOnly && mount.source !== volumesDirectory
        ? mount.source
        : [],
    ),
    anonymous: anonymousOf(config),
    labels: config.labels,
    volumes: mounts.filter((mount) => mount.type === 'volume'),
  })
}

/** The name of an anonymous volume starts with the first half of its container's ID. */
function anonymousOf({ id, mounts }: ResolvedConfig): readonly AnonymousVolume[] {
  return mounts.flatMap((mount) =>
    mount.type === 'volume' && mount.name.startsWith(id.slice(0, 32)) ? mount : [],
  )
}

interface SlotHost {
  readonly runtime: Runtime
  readonly nodeId: NodeId
  readonly log: Log
}

/** Lists the containers of the task's slot that were ever started, newest first. */
export function slotContainers(
  { runtime, nodeId }: SlotHost,
  task: Task,
): readonly SlotContainer[] {
  const labels = Object.entries(slotLabelsOf(task, nodeId))
  return runtime.containers
    .list()
    .filter(({ state }) => state.status !== 'created')
    .filter(({ config }) => labels.every(([label, value]) => config.labels[label] === value))
    .sort((a, b) => b.config.createdAtMs - a.config.createdAtMs)
    .map(({ config, state }) => ({
      taskId: config.labels[taskLabel] ?? '',
      isRunning: state.status !== 'ended',
      anonymous: anonymousOf(config).map(({ name, target }) => ({
        name,
        target,
        directory: runtime.volumes.directoryOf(name),
      })),
    }))
}

/** Moves the data of the slot's previous container into the task's named volumes. */
export async function inheritNestedData(
  host: SlotHost,
  task: Task,
  placed: PlacedVolumes,
): Promise<void> {
  if (placed.size === 0) return
  const [previous] = slotContainers(host, task)
  if (previous?.isRunning !== false) return
  await moveEarlierData(task, previous.anonymous, { placed, log: host.log })
}

/** Returns the image without the VOLUME paths whose data a named volume keeps. */
export function withoutNested(
  { id, config }: ResolveContext['image'],
  nested: readonly NestedVolume[],
): ResolveContext['image'] {
  const isNested = (path: string): boolean =>
    nested.some(({ target }) => target === cleanPath(path))
  return { id, config: { ...config, volumes: config.volumes.filter((path) => !isNested(path)) } }
}
