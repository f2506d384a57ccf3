// Mounts the VOLUME paths of an image as replica volumes (core/object/volume/replica-volumes.ts), and
// adopts the data that an earlier container of the slot has in anonymous volumes. An empty named volume
// at a database's path adopts such data too (core/schedule/inherited-data.ts).
//
//   ANONYMOUS/_data  --one rename-->  NAME/adopting  --a rename for each entry-->  NAME/_data
//
// The adoption happens after that container has stopped, and before it is removed or its successor
// starts. Either of those steps continues an interrupted adoption. NAME/_data is never replaced,
// because volume-keeper.ts would no longer recognize the volume.

import { chmod, chown, rename, rmdir, stat } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { present } from '../../core/base/assert.ts'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Mount } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import { decideDestruction, type Verdict } from '../../core/object/volume/destruction.ts'
import {
  impliedMounts,
  isImpliedMount,
  replicaPaths,
  replicaVolumeName,
} from '../../core/object/volume/replica-volumes.ts'
import { cleanPath, storagePathsMax } from '../../core/object/volume/task-storage.ts'
import { inheritingMounts } from '../../core/spec/image-volumes.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import { drainDirectory, pathIn } from '../base/large-directories.ts'
import { isEmptyDirectory } from '../base/path-files.ts'
import { realDisk } from '../storage/disk.ts'
import type { EarlierVolume, NestedVolume } from './nested-volumes.ts'
import { inspectDirectory } from './volume-directory.ts'
import type { VolumeKeeper } from './volume-keeper.ts'

export interface ReplicaVolumesOptions {
  readonly keeper: Pick<VolumeKeeper, 'find' | 'create' | 'reservations'>
  /** Lists the containers of the task's slot that were ever started, newest first. */
  readonly containersOf: (task: Task, signal: AbortSignal) => Promise<readonly SlotContainer[]>
  readonly log: Log
}

export interface SlotContainer {
  readonly taskId: string
  readonly isRunning: boolean
  readonly anonymous: readonly EarlierVolume[]
}

export class ReplicaVolumes {
  readonly #options: ReplicaVolumesOptions
  /** A container can be removed while its successor starts. */
  readonly #mutex = createSemaphore(1)

  constructor(options: ReplicaVolumesOptions) {
    this.#options = options
  }

  /** Returns the task with the mounts and volumes that its container needs for this image. */
  async mount<T extends Task>(
    task: T,
    image: { readonly paths: readonly string[]; readonly nested: readonly NestedVolume[] },
    signal: AbortSignal,
  ): Promise<T> {
    const { serviceName, spec, volumes = [] } = task
    const paths = image.paths.map(cleanPath)
    const unkept = paths.filter((path) => !image.nested.some(({ target }) => target === path))
    const added = impliedMounts(serviceName, spec, task.keepsImageVolumes ? unkept : [])
      .slice(0, storagePathsMax)
      .map((mount) => ({ ...mount, source: replicaVolumeName(task, mount.target) }))
    if (added.length + adoptingVolumes(task).size === 0) return task
    // The volume of an earlier image must not hide the files of an image without that VOLUME.
    const wanted = [...(spec.container.mounts ?? []), ...added].filter(
      (mount) => !isImpliedMount(serviceName, mount) || paths.includes(mount.target),
    )
    const unclaimed = wanted
      .filter((mount) => isImpliedMount(serviceName, mount))
      .map(({ source = '' }) => ({ name: source, isNew: true }))
      .filter(({ name }) => !volumes.some((each) => each.name === name))
    // A volume that awaits the previous container's data must not be filled from the image.
    const [previous] = await this.#containersOf(task, signal)
    const mounts = wanted.map(
      (mount): Mount =>
        previous?.anonymous.some(({ target }) => target === cleanPath(mount.target))
          ? { ...mount, volume: { ...mount.volume, noCopy: true } }
          : mount,
    )
    const container = { ...spec.container, mounts }
    return { ...task, spec: { ...spec, container }, volumes: [...volumes, ...unclaimed] }
  }

  /** Adopts the previous container's data. Throws if the task would start without that data. */
  async beforeStart(task: Task, signal: AbortSignal): Promise<void> {
    const [previous] = await this.#containersOf(task, signal)
    if (previous === undefined || previous.anonymous.length === 0) return
    if (!previous.isRunning) return await this.#adopt(task, previous, signal)
    const text = `task ${previous.taskId} still writes to the volumes that this task takes over`
    throw new CodedError('unavailable', text)
  }

  /** Adopts the slot's data, and decides whether the task's anonymous volumes may be deleted. */
  async beforeRemoval(task: Task | 'unknown' | undefined, signal: AbortSignal): Promise<Verdict> {
    if (task === 'unknown') return decideDestruction({ type: 'remove-task', hasReplicaData: true })
    const all = task === undefined ? [] : await this.#containersOf(task, signal)
    const [newest] = all
    if (task !== undefined && newest?.isRunning === false) await this.#adopt(task, newest, signal)
    const { anonymous = [] } = all.find(({ taskId }) => taskId === task?.id) ?? {}
    const states = await Promise.all(anonymous.map(({ directory }) => inspectDirectory(directory)))
    const hasReplicaData = states.some((each) =>
      each.type === 'seen' ? each.hasFiles : each.type === 'hidden',
    )
    return decideDestruction({ type: 'remove-task', hasReplicaData })
  }

  /** Lists the slot's containers with only the anonymous volumes that the task's volumes replace. */
  async #containersOf(task: Task, signal: AbortSignal): Promise<readonly SlotContainer[]> {
    const names = adoptingVolumes(task)
    const all = names.size === 0 ? [] : await this.#options.containersOf(task, signal)
    return all.map((container) => ({
      ...container,
      anonymous: container.anonymous
        .map((each) => ({ ...each, target: cleanPath(each.target) }))
        .filter(({ target }) => names.has(target)),
    }))
  }

  async #adopt(task: Task, { anonymous }: SlotContainer, signal: AbortSignal): Promise<void> {
    for (const from of anonymous) {
      const name = present(adoptingVolumes(task).get(from.target), 'the adopting volume')
      const isReplica = name === replicaVolumeName(task, from.target)
      try {
        await this.#mutex.run(() => this.#move(from, { name, isReplica }, signal), signal)
      } catch (error) {
        if (error instanceof CodedError || signal.aborted) throw error
        const text = `the previous task's data in ${from.directory} cannot be moved to volume ${name}: ${reasonOf(error)}; move the files manually, and the task will start`
        throw new CodedError('failed-precondition', text, { cause: error })
      }
    }
  }

  async #move(
    from: EarlierVolume,
    { name, isReplica }: { readonly name: string; readonly isReplica: boolean },
    signal: AbortSignal,
  ): Promise<void> {
    const { keeper, log } = this.#options
    const isReserved = keeper.reservations().some((each) => each.name === name)
    const source = await inspectDirectory(from.directory)
    // Any other volume is created with its task's container, and may be missing for a good reason.
    const { directory } =
      (await keeper.find(name, signal)) ??
      (isReplica && source.type === 'seen' ? await keeper.create({ name }, signal) : {})
    if (directory === undefined) return
    const fields = { from: from.name, volume: name }
    const staging = join(dirname(directory), 'adopting')
    if ((await inspectDirectory(staging)).type !== 'seen') {
      if (source.type === 'absent') return
      if (isReserved || source.type === 'hidden' || !(await isEmptyDirectory(directory))) {
        return log('warn', 'volume.not-adopted', fields)
      }
      await rename(from.directory, staging)
      await realDisk.syncDirectory(dirname(staging))
    }
    await moveEntries(staging, directory)
    log('info', 'volume.data-moved', fields)
  }
}

/** Returns the names of the task's volumes that adopt data, by their paths. */
function adoptingVolumes(task: Task): ReadonlyMap<string, string> {
  const names = new Map<string, string>()
  for (const [path, { source = '' }] of inheritingMounts(task)) names.set(path, source)
  for (const path of replicaPaths(task.serviceName, task.spec))
    names.set(path, replicaVolumeName(task, path))
  return names
}

/** Gives the entries, owner and mode of a directory to another one, and removes the first. */
async function moveEntries(from: string, to: string): Promise<void> {
  const { uid, gid, mode } = await stat(from)
  for await (const { name, path } of drainDirectory(from)) await rename(path, pathIn(to, name))
  await chown(to, uid, gid)
  await chmod(to, mode & 0o7777)
  await realDisk.syncDirectory(to)
  await rmdir(from)
}
