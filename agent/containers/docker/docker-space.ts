// Frees disk space on a node with Docker (see ../disk-reclaimer.ts). Docker's API cannot remove only
// a log, so the whole container of a finished task is removed, starting with the oldest task.
// Images are left alone, because they may belong to the user. The logs of running tasks are only reported.

import { lstat } from 'node:fs/promises'
import { hasCode } from '../../../core/base/error.ts'
import type { TaskId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { type JsonRecord, number, record, text } from '../../../core/base/loose-json.ts'
import { minuteMs } from '../../../core/base/time.ts'
import { type Task, taskName } from '../../../core/object/task.ts'
import type { Clock } from '../../base/clock.ts'
import { DiskReclaimer, reclaimedBytesMin, spaceAt } from '../disk-reclaimer.ts'
import type { ContainerRecord } from './container-record.ts'
import type { DockerClient } from './docker-client.ts'
import { parseInspect } from './docker-inspect.ts'
import { anonymousOf } from './docker-storage.ts'
import { findOversizedLogs } from './log-rotation.ts'

export interface DockerSpaceOptions {
  readonly client: DockerClient
  readonly record: ContainerRecord
  /** Returns the finished tasks whose containers are needed only for their logs. */
  readonly finished: () => readonly Task[]
  readonly signal: AbortSignal
  readonly clock: Clock
  readonly log: Log
}

/** Creates the reclaimer for the disk that holds Docker's data directory. */
export function createDockerReclaimer(options: DockerSpaceOptions): DiskReclaimer {
  const { client, finished, signal, clock, log } = options
  let examined = new Set<TaskId>()
  const removeOldest = async (): Promise<boolean> => {
    const tasks = finished().toSorted((a, b) => a.status.atMs - b.status.atMs)
    examined = new Set(tasks.map(({ id }) => id).filter((id) => examined.has(id)))
    for (const task of tasks.filter(({ id }) => !examined.has(id))) {
      examined.add(task.id)
      if (await removeContainer(task, options)) return true
    }
    return false
  }
  let searchedAtMs = -Infinity
  const reportLogs = async (): Promise<boolean> => {
    if (clock.steadyMs() - searchedAtMs < minuteMs) return false
    searchedAtMs = clock.steadyMs()
    const found = await findOversizedLogs(client, signal)
    if (found.length > 0) log('error', 'log-driver.unlimited', { reason: found.join(', ') })
    return false
  }
  return new DiskReclaimer({
    space: async () => spaceAt(text((await client.setup(signal))['DockerRootDir'])),
    sources: () => [removeOldest, reportLogs],
    clock,
    log,
  })
}

async function removeContainer(task: Task, options: DockerSpaceOptions): Promise<boolean> {
  const { client, signal, log } = options
  const name = taskName(task)
  try {
    const query = { size: true }
    const path = `/containers/${name}/json`
    const answer = record(await client.slowCall({ method: 'GET', path, query }, signal))
    const { id, taskId, state } = parseInspect(answer)
    if (taskId !== task.id || state !== 'ended') return false
    // An anonymous volume must not be deleted early, and without its container it would never be
    // adopted or deleted.
    if (anonymousOf(answer).length > 0) return false
    if (await isSmall(answer)) return false
    await client.slowCall({ method: 'DELETE', path: `/containers/${id}` }, signal)
  } catch (error) {
    if (hasCode(error, 'not-found', 'conflict')) return false
    throw error
  }
  options.record.noteReclaimed(task.id, task.status.atMs)
  log('info', 'task.log-removed', { container: name })
  return true
}

/** Reports whether the writable layer and the log are known to be too small to matter. */
async function isSmall(answer: JsonRecord): Promise<boolean> {
  const path = text(answer['LogPath'])
  const sizeOf = async (at: string): Promise<number | undefined> =>
    (await lstat(at).catch(() => undefined))?.size
  const logBytes = await sizeOf(path)
  if (logBytes === undefined) return false
  const rotatedBytes = (await sizeOf(`${path}.1`)) ?? 0
  return number(answer['SizeRw']) + logBytes + rotatedBytes < reclaimedBytesMin
}

/** Reports whether a message from Docker describes a full disk, for which Docker has no code. */
export function isNoSpaceMessage(message: string): boolean {
  return /no space left on device|disk quota exceeded/i.test(message)
}
