// Looks at the data on which a task is about to start, for core/object/prior-health.ts.

import { join } from 'node:path'
import { mountsToExamine } from '../../core/object/prior-health.ts'
import type { Mount } from '../../core/object/service.ts'
import type { Task } from '../../core/object/task.ts'
import { cleanPath } from '../../core/object/volume/task-storage.ts'
import { untilAborted } from '../../net/base/abort.ts'
import type { Clock } from '../base/clock.ts'
import { containsFile } from '../base/observe-directory.ts'
import { accessPath } from '../base/path-process.ts'
import type { NamedVolumes } from '../containers/executor.ts'

/** A slow disk or file server delays a start by at most this time. */
const lookMsMax = 2_000

/** Call this before the container starts, because its program fills an empty volume. Never throws. */
export async function isFirstStart(
  task: Task,
  volumes: Pick<NamedVolumes, 'hostPathOf' | 'directoryOf'>,
  clock: Pick<Clock, 'after'>,
): Promise<boolean> {
  const mounts = mountsToExamine(task)
  if (mounts === undefined) return true
  const late = new AbortController()
  const { signal } = late
  const hasFiles = async ({ type, source = '', volume }: Mount): Promise<boolean> => {
    const hostPath = type === 'bind' ? source : volumes.hostPathOf(source)
    const root = hostPath ?? volumes.directoryOf(source)
    if (!root) return false
    if (hostPath === undefined && !volume?.subpath) return await containsFile(root)
    // A subpath may be a link to any file system.
    const path = cleanPath(join(root, volume?.subpath ?? ''))
    return await accessPath('containsFile', [path], { signal })
  }
  const cancel = clock.after(lookMsMax, () => late.abort())
  try {
    return (await untilAborted(Promise.all(mounts.map(hasFiles)), signal)).includes(false)
  } catch {
    return true
  } finally {
    cancel()
  }
}
