// Examines the host paths that a container mounts before the container starts. A path may be on a
// file server that does not respond, so a child process looks at it, and only this container waits.

import { posix } from 'node:path'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { accessPath } from '../../base/path-process.ts'
import type { ResolvedConfig } from './container.ts'

/** Whether the source of a mount is a file, by mount target. */
export type SourceFiles = ReadonlyMap<string, boolean>

export interface SourceLookup {
  readonly ownFiles: readonly string[]
  readonly signal: AbortSignal
}

/**
 * Returns the types of the bind sources, and creates the missing ones that the container may create.
 * `ownFiles` are the task's secrets and configs, which need no look. Throws `invalid-argument`, or
 * `timeout` with the path.
 */
export async function examineSources(
  { mounts, devices }: Pick<ResolvedConfig, 'mounts' | 'devices'>,
  { ownFiles, signal }: SourceLookup,
): Promise<SourceFiles> {
  const isDirectory = async (path: string): Promise<boolean> =>
    !ownFiles.includes(path) && (await accessPath('isDirectory', [path], { signal }))
  const files = new Map<string, boolean>()
  for (const mount of mounts) {
    if (mount.type !== 'bind') continue
    const { source, target, canMakeSource } = mount
    if (!source.startsWith('/')) {
      throw new CodedError('invalid-argument', `invalid mount path: '${source}' must be absolute`)
    }
    try {
      files.set(target, !(await isDirectory(source)))
    } catch (error) {
      if (!['ENOENT', 'ENOTDIR'].includes(codeOf(error))) throw error
      if (!canMakeSource) {
        const text = `invalid mount config for type "bind": bind source path does not exist: ${source}`
        throw new CodedError('invalid-argument', text)
      }
      await accessPath('makeDirectory', [source], { signal })
      files.set(target, false)
    }
  }
  // The plan reads the numbers of a device, and reports every fault but this one.
  for (const { source } of devices) {
    if (isWithin(posix.normalize(source), '/dev')) continue
    await isDirectory(source).catch((error: unknown) => {
      if (signal.aborted || hasCode(error, 'timeout', 'resource-exhausted')) throw error
    })
  }
  return files
}
