// Stores the request of `agent join --defer` in the state directory, as the JSON body of
// POST /skep/deferred-join. The file may contain a join token, so only root can read it.

import { type DeferredJoin, formatDeferredJoin } from '../../core/spec/cluster-json.ts'
import { exists } from '../base/async-files.ts'
import { realDisk } from '../storage/disk.ts'
import { replaceFile } from '../storage/files.ts'

export function deferredJoinPath(stateDirectory: string): string {
  return `${stateDirectory}/deferred-join.json`
}

export function hasDeferredJoin(stateDirectory: string): Promise<boolean> {
  return exists(deferredJoinPath(stateDirectory))
}

/** Replaces an earlier request atomically. Throws `disk-full`. */
export async function saveDeferredJoin(stateDirectory: string, join: DeferredJoin): Promise<void> {
  const text = `${JSON.stringify(formatDeferredJoin(join))}\n`
  await replaceFile(realDisk, deferredJoinPath(stateDirectory), Buffer.from(text))
}

/** Removes the request durably, and reports whether there was one. */
export async function removeDeferredJoin(stateDirectory: string): Promise<boolean> {
  if (!(await hasDeferredJoin(stateDirectory))) return false
  await realDisk.remove(deferredJoinPath(stateDirectory))
  await realDisk.syncDirectory(stateDirectory)
  return true
}
