// Finds out which running containers write to which directories, on both runtimes.

import { join } from 'node:path'
import type { ContainerStatus } from '../../core/object/task.ts'
import { cleanPath, isSystemPath } from '../../core/object/volume/task-storage.ts'
import { isDirectoryName, unnamedPattern } from '../../core/object/volume/volume.ts'
import { mountedPlaces } from '../base/data-place.ts'
import { accessPath } from '../base/path-process.ts'
import type { MountingContainer, VolumeHost } from './executor.ts'
import type { FoundVolume } from './volume-keeper.ts'

export interface WritingContainer extends MountingContainer {
  readonly writes: readonly { readonly source: string; readonly place: string | undefined }[]
}

/** Says where a host path or a volume leads, and which containers are writing there. */
export interface LocatedData {
  readonly place: string | undefined
  readonly writers: readonly DataWriter[]
}

export interface DataWriter {
  readonly containerId: string
  /** The service of a task's container, and otherwise the empty string. */
  readonly serviceName: string
  /** The name under which the container has mounted the data. */
  readonly source: string
  /** True if that name no longer leads to the data. */
  readonly isMoved: boolean
}

/** A disk that has spun down needs this long. A path that takes longer cannot be mounted either. */
const lookMsMax = 20_000

/**
 * Lists the running containers that have a task's labels or write to data. The processes of the
 * `live` tasks are known. The others are inspected, because Docker's list can lag behind an exit.
 */
export async function listWriting(
  host: VolumeHost,
  {
    all,
    live,
  }: {
    readonly all: readonly MountingContainer[]
    readonly live: readonly { readonly container: ContainerStatus }[]
  },
  signal: AbortSignal,
): Promise<readonly WritingContainer[]> {
  const found: WritingContainer[] = []
  const known = new Map(live.map(({ container }) => [container.id, container.pid]))
  for (const container of all) {
    const mounts = container.mounts
      .map((each) =>
        isDirectoryName(each.source) ? { ...each, source: cleanPath(each.source) } : each,
      )
      .filter(
        ({ source, isReadOnly }) =>
          !isReadOnly && source !== '' && !isSystemPath(source) && !unnamedPattern.test(source),
      )
    if (!known.has(container.id) && !container.isRunning) continue
    if (mounts.length === 0 && !container.taskId) continue
    const pid = known.get(container.id) ?? (await host.pidOf(container.id, signal))
    if (pid === 0) continue
    const placeAt = mounts.length === 0 ? undefined : mountedPlaces(pid)
    const writes = mounts.map(({ source, target }) => ({ source, place: placeAt?.(target) }))
    found.push({ ...container, writes: writes.sort((a, b) => (a.source < b.source ? -1 : 1)) })
  }
  return found
}

/** Returns the place of a host path or of VOLUME[/SUBPATH], or undefined if it cannot be found. */
export async function placeOf(
  { keeper }: VolumeHost,
  location: string,
  signal: AbortSignal,
): Promise<string | undefined> {
  const [name = '', ...rest] = location.split('/')
  const volume: Partial<FoundVolume> | undefined =
    name === '' ? { device: '/' } : await keeper.find(name, signal)
  const directory = volume?.device ?? volume?.directory
  if (directory === undefined) return undefined
  const options = { timeoutMs: lookMsMax, signal }
  return await accessPath('placeOfPath', [join(directory, ...rest)], options).catch(() => {
    signal.throwIfAborted()
    return undefined
  })
}

/** Looks up a host path or VOLUME[/SUBPATH], and finds its writers among the containers. */
export async function locateData(
  host: VolumeHost,
  {
    location,
    containers,
  }: { readonly location: string; readonly containers: readonly WritingContainer[] },
  signal: AbortSignal,
): Promise<LocatedData> {
  const place = await placeOf(host, location, signal)
  const writers: DataWriter[] = []
  for (const { id, serviceName, writes } of place === undefined ? [] : containers) {
    for (const { source, place: mounted } of writes) {
      if ((mounted ?? place) !== place) continue
      const named = source === location ? place : await placeOf(host, source, signal)
      if ((mounted ?? named) !== place) continue
      // The mount may be a subpath of the volume.
      const isMoved = named !== undefined && !`${place}/`.startsWith(`${named}/`)
      writers.push({ containerId: id, serviceName, source, isMoved })
    }
  }
  return { place, writers }
}
