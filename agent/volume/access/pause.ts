// Keeps containers from writing to volumes for a while, by freezing or by stopping them.

import { readdir, readFile } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { dayMs, formatDuration, hourMs, nsPerMs } from '../../../core/base/time.ts'
import { pauseLabel } from '../../../core/object/volume/storage-labels.ts'
import { untilAborted, withDeadline } from '../../../net/base/abort.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import type { Clock } from '../../base/clock.ts'
import { accessPath } from '../../base/path-process.ts'
import {
  type CgroupDirectory,
  cgroupMountsIn,
  containerCgroups,
} from '../../containers/cgroup-usage.ts'
import type { MountingContainer, VolumeHost } from '../../containers/executor.ts'
import type { FrozenContainer } from '../../containers/freezer.ts'

interface Pause {
  readonly names: readonly string[]
  /** The running containers that can write to the volumes. */
  readonly writers: readonly MountingContainer[]
  readonly host: VolumeHost
  readonly clock: Clock
  readonly signal: AbortSignal
}

type Work<T> = (signal: AbortSignal) => Promise<T>

const freezeCheckMs = 2
const stopCheckMs = 100
/** The limit only ends the wait for a container that the engine cannot stop. */
const stopMsMax = hourMs

/** Runs `work` while the writers are frozen. Throws `timeout` if they had to continue earlier. */
export async function whileFrozen<T>(
  pause: Pause & { readonly directories: readonly string[]; readonly limitMs: number },
  work: Work<T>,
): Promise<T> {
  const { names, writers, directories, limitMs, host, clock, signal } = pause
  const found = await Promise.all(writers.map((writer) => findFreezer(writer, pause)))
  const all = found.filter((container) => container !== undefined)
  // Syncing in advance leaves little to write during the pause.
  await syncMappedFiles(all, directories)
  // A container that the user has paused stays paused afterwards.
  const own = all.filter(({ cgroup }) => !isFrozen(cgroup))
  if (all.length === 0) return await work(signal)
  const { freezer } = host.keeper
  const text = `the changes to ${names.join(', ')} could not be read within a pause of ${formatDuration(limitMs * nsPerMs)}; set the label ${pauseLabel} to a longer duration or to "stop"`
  const reason = new CodedError('timeout', text)
  const containerIds = writers.map(({ id }) => id)
  const endTurn = await freezer.takeTurn('freeze', containerIds)
  return await withDeadline({ clock, timeoutMs: limitMs, reason }, async (deadline) => {
    const ended = AbortSignal.any([signal, deadline])
    const thaw = (): void => {
      endTurn()
      freezer.thaw(own)
    }
    try {
      ended.throwIfAborted()
      ended.addEventListener('abort', thaw)
      freezer.freeze(own)
      while (!own.every(({ cgroup }) => isFrozen(cgroup))) await clock.sleep(freezeCheckMs, ended)
      await untilAborted(syncMappedFiles(all, directories), ended)
      const result = await work(ended)
      // The runtime thaws a container in order to stop it, and a user can thaw a container too.
      if (!freezer.holds(own) || !all.every(({ cgroup }) => isFrozen(cgroup))) throw reason
      return result
    } catch (error) {
      throw ended.aborted ? ended.reason : error
    } finally {
      ended.removeEventListener('abort', thaw)
      thaw()
    }
  })
}

/** Runs `work` while the tasks are stopped. Throws `conflict` if a standalone container writes. */
export async function whileStopped<T>(
  pause: Pause & { readonly users: () => Promise<readonly MountingContainer[]> },
  work: Work<T>,
): Promise<T> {
  const { names, writers, users, host, clock, signal } = pause
  const other = writers.find(({ taskId }) => taskId === undefined)
  if (other !== undefined) {
    const text = `container ${other.name} writes to ${names.join(', ')} and is not a task, so the agent does not stop it; stop that container`
    throw new CodedError('conflict', text)
  }
  return await host.keeper.gate.stopping(names, async () => {
    const text = `the tasks that use ${names.join(', ')} did not stop; check the container engine`
    const reason = new CodedError('timeout', text)
    await withDeadline({ clock, timeoutMs: stopMsMax, reason }, async (deadline) => {
      const ended = AbortSignal.any([signal, deadline])
      while ((await users()).some(({ isRunning, taskId }) => isRunning && taskId !== undefined)) {
        await clock.sleep(stopCheckMs, ended)
      }
    })
    return await work(signal)
  })
}

/** Finds the cgroup that freezes a container. Returns undefined if the container has exited. */
async function findFreezer(
  { id, name, taskId }: MountingContainer,
  { host, signal }: Pause,
): Promise<FrozenContainer | undefined> {
  const pid = await host.pidOf(id, signal)
  if (pid === 0) return undefined
  const paths = containerCgroups(readTextIfAny(`/proc/${pid}/cgroup`), id)
  const { trees, unified } = cgroupMountsIn(readTextIfAny('/proc/self/mounts'))
  const candidates = [
    { version: 1, tree: trees.get('freezer'), path: paths.get('freezer'), file: 'freezer.state' },
    { version: 2, tree: unified, path: paths.get(''), file: 'cgroup.freeze' },
  ] as const
  for (const { version, tree, path, file } of candidates) {
    if (tree === undefined || path === undefined) continue
    if (readTextIfAny(`${tree}${path}/${file}`) === '') continue
    return { cgroup: { version, path: tree + path }, taskId }
  }
  if ((await host.pidOf(id, signal)) === 0) return undefined
  const text = `container ${name} cannot be paused, because the agent cannot access its cgroup freezer; set the label ${pauseLabel}=stop`
  throw new CodedError('failed-precondition', text)
}

/** Reports whether no process runs in the cgroup. The cgroup of an exited container is gone. */
function isFrozen({ version, path }: CgroupDirectory): boolean {
  const state = readTextIfAny(`${path}/${version === 1 ? 'freezer.state' : 'cgroup.events'}`)
  return state === '' || /^(FROZEN|frozen 1)$/m.test(state)
}

/**
 * Syncs the files that the containers have mapped for writing. The kernel updates a file's times
 * only at the first store to a clean page, so the next store would otherwise go unnoticed.
 */
async function syncMappedFiles(
  containers: readonly FrozenContainer[],
  directories: readonly string[],
): Promise<void> {
  const pids = await Promise.all(containers.map(({ cgroup }) => processesOf(cgroup.path)))
  const mapped = new Map<string, string>()
  const collect = async (pid: string): Promise<void> => {
    const maps = await readFile(`/proc/${pid}/maps`, 'latin1').catch(() => '')
    for (const [, from, to, file = ''] of maps.matchAll(/^0*(\w+)-0*(\w+) .w.s \w+ (\S+ \d+)/gm)) {
      mapped.set(file, `/proc/${pid}/map_files/${from}-${to}`)
    }
  }
  await Promise.all(pids.flat().map(collect))
  for (const directory of mapped.size === 0 ? [] : directories) {
    await accessPath('syncFilesOn', [directory, [...mapped.values()]], { timeoutMs: dayMs })
  }
}

/** Lists the processes of a cgroup and of the cgroups below it. */
async function processesOf(path: string): Promise<readonly string[]> {
  const entries = await readdir(path, { withFileTypes: true }).catch(() => [])
  const children = entries.filter((entry) => entry.isDirectory())
  const below = await Promise.all(children.map(({ name }) => processesOf(`${path}/${name}`)))
  return [...(readTextIfAny(`${path}/cgroup.procs`).match(/\d+/g) ?? []), ...below.flat()]
}
