// Gives up the data of finished tasks when the disk runs low (see ../disk-reclaimer.ts), starting
// with the oldest task. The container itself stays, because it records how the task ended. Volumes
// and standalone containers are never touched.

import { lstat, readdir, rm, truncate } from 'node:fs/promises'
import { join } from 'node:path'
import type { Log } from '../../../core/base/log-record.ts'
import { removeAll } from '../../base/large-directories.ts'
import { isAbsent, realDisk } from '../../storage/disk.ts'
import { reclaimedBytesMin, type SpaceSource } from '../disk-reclaimer.ts'
import { serviceLabel, taskLabel } from '../labels.ts'
import type { Container, Containers, ImageSource } from './containers.ts'
import { launchFiles } from './launcher/launch-status.ts'

export interface FinishedTasksOptions {
  readonly containers: Pick<Containers, 'list' | 'directoryOf'>
  readonly images: Pick<ImageSource, 'release'>
  readonly log: Log
}

/**
 * The number of a service's most recent images that its finished tasks keep on this node. These are
 * the images of the current version and of a rollback, which no other node may have.
 */
const keptImagesCount = 2
/** The smallest amount of space that a file or directory occupies. */
const blockBytes = 4_096

/** Returns the sources of disk space, in the order in which they should be used. */
export function finishedTaskSources(options: FinishedTasksOptions): readonly SpaceSource[] {
  return [
    oldestFirst(options, { event: 'task.log-removed', remove: removeLog }),
    oldestFirst(options, { event: 'task.writable-layer-removed', remove: removeWritableLayer }),
    async () => {
      releaseOldImages(options)
      // This frees nothing by itself. The image store's source comes next and removes the images.
      return false
    },
  ]
}

/** Returns a source that applies `remove` to the directory of each finished task once. */
function oldestFirst(
  { containers, log }: FinishedTasksOptions,
  { event, remove }: { readonly event: string; readonly remove: (at: string) => Promise<boolean> },
): SpaceSource {
  const examined = new WeakSet<Container['state']>()
  return async () => {
    const due = containers.list().filter((each) => isFinished(each) && !examined.has(each.state))
    for (const { config, state } of due.sort((a, b) => endedAtMs(a) - endedAtMs(b))) {
      examined.add(state)
      const isRemoved = await remove(containers.directoryOf(config.id)).catch((error: unknown) => {
        // The whole container may have been removed in the meantime.
        if (isAbsent(error)) return false
        throw error
      })
      if (!isRemoved) continue
      log('info', event, { container: config.name })
      return true
    }
    return false
  }
}

function isFinished({ config, state }: Container): boolean {
  return state.status === 'ended' && config.isDisposable === true
}

function endedAtMs({ config, state }: Container): number {
  return state.endedAtMs ?? state.startedAtMs ?? config.createdAtMs
}

async function removeLog(directory: string): Promise<boolean> {
  const names = (await readdir(directory)).filter((name) => /^log(\.\d+)?$/.test(name))
  const paths = names.map((name) => join(directory, name))
  const [first, ...others] = paths
  if (first === undefined || !(await isLarge(paths))) return false
  // One of the files becomes the marker, because a full disk may have no room for a new file.
  await truncate(first)
  await realDisk.rename(first, join(directory, launchFiles.removedLog))
  for (const path of others) await rm(path, { force: true })
  return true
}

async function removeWritableLayer(directory: string): Promise<boolean> {
  const paths = await childrenOf(join(directory, 'upper'))
  if (!(await isLarge(paths))) return false
  for (const path of paths) await removeAll(path)
  return true
}

/** Reports whether the files and directories are worth removing. Links are not followed. */
async function isLarge(paths: readonly string[]): Promise<boolean> {
  const left = [...paths]
  let sizeBytes = 0
  for (let path = left.pop(); path !== undefined; path = left.pop()) {
    const found = await lstat(path)
    sizeBytes += Math.max(blockBytes, found.size)
    if (sizeBytes >= reclaimedBytesMin) return true
    if (found.isDirectory()) for (const child of await childrenOf(path)) left.push(child)
  }
  return false
}

async function childrenOf(directory: string): Promise<readonly string[]> {
  return (await readdir(directory)).map((name) => join(directory, name))
}

/** Lets the image store remove the images that only finished tasks of older versions have used. */
function releaseOldImages({ containers, images }: FinishedTasksOptions): void {
  const newestFirst = containers
    .list()
    .filter(({ config }) => config.labels[taskLabel] !== undefined)
    .sort((a, b) => b.config.createdAtMs - a.config.createdAtMs)
  for (const own of Map.groupBy(
    newestFirst,
    ({ config }) => config.labels[serviceLabel],
  ).values()) {
    const kept = [...new Set(own.map(({ config }) => config.image.id))].slice(0, keptImagesCount)
    for (const { config } of own.filter(isFinished)) {
      if (!kept.includes(config.image.id)) images.release(config.image.id, config.id)
    }
  }
}
