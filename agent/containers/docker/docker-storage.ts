// Applies container-storage.ts and nested-volumes.ts to Docker's containers.

import { hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { Mount } from '../../../core/object/service.ts'
import { isDataMount, type TaskStorage } from '../../../core/object/volume/task-storage.ts'
import { unnamedPattern } from '../../../core/object/volume/volume.ts'
import { isOlder } from '../../base/api-version.ts'
import { describeStorage } from '../container-storage.ts'
import { taskLabel } from '../labels.ts'
import {
  directoryOfNested,
  type EarlierVolume,
  findNestedVolumes,
  type NestedVolume,
} from '../nested-volumes.ts'
import type { SlotContainer } from '../replica-volumes.ts'
import type { PlacedVolumes } from '../volume-keeper.ts'
import type { DockerClient } from './docker-client.ts'

/** The API version that added subpaths of volumes, in Docker 26. */
const subpathVersion = '1.45'

/** Returns the storage of a container, given Docker's inspect response. */
export function storageOf(answer: unknown): Promise<TaskStorage | undefined> {
  const mounts = list(record(answer)['Mounts']).map(record)
  return describeStorage({
    containerId: text(record(answer)['Id']),
    binds: mounts
      .filter(({ Type, RW }) => Type === 'bind' && RW === true)
      .map(({ Source }) => text(Source)),
    anonymous: anonymousOf(answer),
    labels: record(record(record(answer)['Config'])['Labels']),
    volumes: mounts.map(({ Name, Destination }) => ({
      name: text(Name),
      target: text(Destination),
    })),
  })
}

export function anonymousOf(container: unknown): readonly EarlierVolume[] {
  return list(record(container)['Mounts'])
    .map(record)
    .filter(({ Name }) => unnamedPattern.test(text(Name)))
    .map(({ Name, Destination, Source }) => ({
      name: text(Name),
      target: text(Destination),
      directory: text(Source),
    }))
}

/**
 * Returns the anonymous volumes of a slot's previous container, except where the new container has
 * an anonymous volume too. Returns nothing while the previous container is still running.
 */
export async function findEarlierVolumes(
  client: DockerClient,
  { containerId, labels }: { readonly containerId: string; readonly labels: Labels },
  signal: AbortSignal,
): Promise<readonly EarlierVolume[]> {
  const all = await listSlot(client, labels, signal)
  const previous = all.find(({ State }) => State !== 'created')
  if (previous === undefined) return []
  const own = anonymousOf(all.find(({ Id }) => Id === containerId))
  const isReplaced = ({ target }: EarlierVolume): boolean =>
    !own.some((each) => each.target === target)
  if (!anonymousOf(previous).some(isReplaced)) return []
  const { isRunning, anonymous } = await inspectListed(client, previous, signal)
  return isRunning ? [] : anonymous.filter(isReplaced)
}

/** Lists the containers with a slot's labels that were ever started, newest first. */
export async function slotContainers(
  client: DockerClient,
  labels: Labels,
  signal: AbortSignal,
): Promise<readonly SlotContainer[]> {
  const started = (await listSlot(client, labels, signal)).filter(
    ({ State }) => State !== 'created',
  )
  return await Promise.all(started.map((each) => inspectListed(client, each, signal)))
}

/** Docker lists the newest container first. */
async function listSlot(
  client: DockerClient,
  labels: Labels,
  signal: AbortSignal,
): Promise<readonly JsonRecord[]> {
  const label = Object.entries(labels).map(([name, value]) => `${name}=${value}`)
  const query = { all: true, filters: { label } }
  return list(await client.call({ method: 'GET', path: '/containers/json', query }, signal)).map(
    record,
  )
}

/**
 * The list omits the directories of anonymous volumes, and it is read from a copy of Docker's state
 * that may still show a container as running just after the container has stopped.
 */
async function inspectListed(
  client: DockerClient,
  listed: JsonRecord,
  signal: AbortSignal,
): Promise<SlotContainer> {
  const taskId = text(record(listed['Labels'])[taskLabel])
  if (anonymousOf(listed).length === 0)
    return { taskId, isRunning: listed['State'] === 'running', anonymous: [] }
  const found = await inspect(client, `/containers/${text(listed['Id'])}/json`, signal)
  return {
    taskId,
    isRunning: record(found['State'])['Running'] === true,
    anonymous: anonymousOf(found),
  }
}

/** Returns an image's VOLUME paths. The request that creates a container reports a missing image. */
export async function volumePathsOf(
  client: DockerClient,
  image: string,
  signal: AbortSignal,
): Promise<readonly string[]> {
  const found = await inspect(client, `/images/${encodeURIComponent(image)}/json`, signal)
  return Object.keys(record(record(found['Config'])['Volumes']))
}

/** Returns an empty record if the object does not exist. */
async function inspect(
  client: DockerClient,
  path: string,
  signal: AbortSignal,
): Promise<JsonRecord> {
  try {
    return record(await client.call({ method: 'GET', path }, signal))
  } catch (error) {
    if (hasCode(error, 'not-found')) return {}
    throw error
  }
}

/**
 * Returns the VOLUME paths that this engine can keep in a named volume. Docker omits an anonymous
 * volume only if another mount has exactly its path, so each of them needs a subpath mount.
 */
export async function findMountableNested(
  client: DockerClient,
  container: {
    readonly paths: readonly string[]
    readonly mounts: readonly Mount[]
    readonly placed: PlacedVolumes
  },
  signal: AbortSignal,
): Promise<readonly NestedVolume[]> {
  const { paths, mounts, placed } = container
  if (placed.size === 0 || !mounts.some(isDataMount)) return []
  if (isOlder(await client.engineVersion(signal), subpathVersion)) return []
  return findNestedVolumes(mounts, paths).filter(
    (volume) => directoryOfNested(placed, volume) !== undefined,
  )
}

/** Returns the mount that takes the place of the anonymous volume. */
export function subpathMount({ name, target, subpath }: NestedVolume): Mount {
  return { type: 'volume', source: name, target, volume: { subpath, noCopy: true } }
}
