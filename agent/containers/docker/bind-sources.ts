// Docker inspects the sources of bind mounts without a time limit, so a file server that hangs would
// keep a task in preparation without any explanation.

import { hasCode } from '../../../core/base/error.ts'
import type { Task } from '../../../core/object/task.ts'
import { cleanPath, isSystemPath } from '../../../core/object/volume/task-storage.ts'
import { accessPath } from '../../base/path-process.ts'

/** Throws `timeout` if a source does not respond. Docker reports every other problem itself. */
export async function checkBindSources({ spec }: Task, signal: AbortSignal): Promise<void> {
  for (const { type, source = '' } of spec.container.mounts ?? []) {
    if (type !== 'bind' || isSystemPath(cleanPath(source))) continue
    await accessPath('isDirectory', [source], { signal }).catch((error: unknown) => {
      if (hasCode(error, 'timeout')) throw error
    })
  }
}
