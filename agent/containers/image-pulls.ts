// Obtains the images of tasks according to Swarm's rules. An image that is named by digest is not
// pulled if it is already present. For other images the registry is queried first, so that updated
// tags take effect. If the pull fails, a local image is used.
//
// An image that is in no registry is fetched from any node that has it. The image ID recorded when
// the service was created identifies the right version (see withoutRegistry). A service's pull
// policy can skip the registry entirely (see core/object/pull-policy.ts), and so does an image that
// was pushed to the cluster under a "localhost/" name.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { parseArchitecture } from '../../core/object/architecture.ts'
import type { DownloadCount } from '../../core/object/image-download.ts'
import { isOnEachNode } from '../../core/object/node-scope.ts'
import { pullPolicyLabel, pullPolicyOf } from '../../core/object/pull-policy.ts'
import type { Task } from '../../core/object/task.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { explainPull } from '../../core/spec/pull-faults.ts'
import { parseRegistryAuth, type RegistryLogin } from '../../core/spec/registry-login.ts'
import { untilAborted } from '../../net/base/abort.ts'
import { Backoff } from '../../net/base/backoff.ts'
import type { Clock } from '../base/clock.ts'
import { digestInIndex } from './images/manifest-chain.ts'
import {
  architectureName,
  formatPlatform,
  type ImagePlatform,
  platformOfTask,
} from './images/platform.ts'
import type { BringOptions, Neighbors } from './neighbor-images.ts'
import type { FoundImage, PullResult, PullSource } from './pull-source.ts'
import { RegistryPulls } from './registry-pulls.ts'
import { imageOf } from './task-container.ts'

export interface ImagePulls {
  /**
   * Tries to make the task's image available on this node. Throws the signal's abort reason,
   * `disk-full`, `not-found` if only a wrong build is present, or `unavailable` if the engine is unreachable.
   */
  readonly ensure: (task: Task, signal: AbortSignal) => Promise<Ensured>
  /** Returns the progress of the download for which `ensure` is waiting, if there is one. */
  readonly downloadOf: (id: TaskId) => DownloadCount | undefined
}

/**
 * The result of obtaining an image. `name` is the image's local name, which may differ from the
 * name in the task.
 */
export interface Ensured extends PullResult {
  readonly name?: string
}

interface Search extends Pick<BringOptions, 'pullFor'> {
  readonly task: Task
  readonly signal: AbortSignal
  readonly obstacles: CodedError[]
}

const backoffLimits = { firstMs: 1_000, maxMs: 15_000 }
/** With the timeouts of the requests, these retries take several minutes. */
const busyRetriesMax = 10

export function createImagePulls(options: {
  readonly source: PullSource
  /** Other nodes, which may have images that this node lacks. */
  readonly neighbors?: Neighbors
  readonly clock: Clock
  readonly log: Log
}): ImagePulls {
  const { source, neighbors } = options
  const registries = new RegistryPulls(options)
  /** The searches in progress for images on other nodes, keyed by image. */
  const searches = new Map<string, Promise<boolean | CodedError>>()
  /** The progress of the searches that have found a sender, with the same keys. */
  const transfers = new Map<string, DownloadCount>()
  /** For each waiting task, a function that reads the progress of its current step. */
  const waiting = new Map<TaskId, () => DownloadCount | undefined>()

  /**
   * Finds the image locally or fetches it from another node. Concurrent callers share one search.
   * If a problem of a node prevents the transfer, the error is added to `obstacles`. A transfer that
   * has failed for another reason has the code `failed-precondition`.
   */
  const findOrFetch = async (
    image: ImageReference,
    { task, signal, obstacles, pullFor }: Search,
  ): Promise<FoundImage | undefined> => {
    const key = keyOf(image, pullFor)
    for (let other = searches.get(key); other !== undefined; other = searches.get(key)) {
      // If this caller was waiting for another caller's image search and that search was aborted,
      // this caller must search again.
      const outcome = await untilAborted(
        other.catch(() => undefined),
        signal,
      )
      if (outcome instanceof CodedError) obstacles.push(outcome)
      if (outcome !== undefined) return await source.find(image, signal)
    }
    // The search is registered before any await, so that concurrent callers find it.
    const search = (async (): Promise<boolean | CodedError> => {
      if (pullFor === undefined && (await source.find(image, signal)) !== undefined) return true
      let failure: CodedError | undefined
      const onFailure = (reason: string): void => {
        failure ??= new CodedError('failed-precondition', reason)
      }
      try {
        const onDownload = (count: DownloadCount): unknown => transfers.set(key, count)
        // The other nodes of such a stack are at other sites, and pay for their own traffic.
        const isFromManagers = isOnEachNode(task.serviceLabels)
        const isBrought = await neighbors?.bring(image, signal, {
          onDownload,
          onFailure,
          isFromManagers,
          pullFor,
        })
        return isBrought === true || (failure ?? false)
      } catch (error) {
        if (signal.aborted || !hasCode(error, 'disk-full', 'unavailable')) throw error
        return error
      }
    })()
    searches.set(key, search)
    try {
      const outcome = await search
      if (outcome instanceof CodedError) obstacles.push(outcome)
      return outcome === true ? await source.find(image, signal) : undefined
    } finally {
      searches.delete(key)
      transfers.delete(key)
    }
  }

  const ensure: ImagePulls['ensure'] = async (task, signal) => {
    const image = parseImage(task.spec.container.image)
    if (image === undefined) return {}
    const platform = platformOfTask(task)
    if (platform === undefined || image.digest === undefined)
      return await obtain(image, task, signal)
    // A store keeps one image under the digest of an index, and other services may expect the native
    // image there. A 32-bit image is therefore pulled and copied by the digest of its own manifest.
    const digest = digestInIndex(await neighbors?.findManifest?.(image, task, signal), platform)
    if (digest === undefined) return await obtain(image, task, signal)
    const exact = { domain: image.domain, path: image.path, digest }
    const result = await obtain(exact, task, signal)
    return { ...defined({ name: (await source.find(exact, signal))?.name }), ...result }
  }

  const obtain = async (
    image: ImageReference,
    task: Task,
    signal: AbortSignal,
  ): Promise<Ensured> => {
    const platform = platformOfTask(task)
    const obstacles: CodedError[] = []
    const fetch = (other: ImageReference, pullFor?: string): Promise<FoundImage | undefined> => {
      waiting.set(task.id, () => transfers.get(keyOf(other, pullFor)))
      return findOrFetch(other, { task, signal, obstacles, pullFor })
    }
    const found = ifForPlatform(await source.find(image, signal), platform)
    // No registry has confirmed that the tag belongs to a pinned digest. A copy with the tag would
    // let one service choose the image that others later run under that name.
    const { tag: _, ...untagged } = image
    const policy = pullPolicyOf(task.serviceLabels)
    const pullFor = platform === undefined ? architectureName() : formatPlatform(platform)
    if (image.digest !== undefined) {
      // A manager that pulls the image comes first, because a worker would send whole layers.
      const pulled = found ?? (policy === 'never' ? undefined : await fetch(untagged, pullFor))
      const present = ifForPlatform(pulled ?? (await fetch(untagged)), platform)
      if (present !== undefined) return { name: present.name }
    }
    if (isPushed(task, image)) {
      if (found?.id === task.imageId) return {}
      const present = await fetch({ ...image, digest: task.imageId })
      if (present !== undefined) return { name: present.name }
    }
    const isAsking = policy === 'always' || (policy === 'missing' && found === undefined)
    // The registry decides what a tag means, and a manager may supply the layers. A node that has an
    // image does not wait for a manager unless the tag has moved.
    const isTag = image.digest === undefined
    if (isAsking && isTag && found === undefined) await fetch(image, pullFor)
    const bringLayers = (signal: AbortSignal): Promise<unknown> =>
      findOrFetch(image, { task, signal, obstacles: [], pullFor })
    const wanted = {
      image,
      auth: task.registryAuth,
      ...defined({ platform }),
      ...(isTag && found && { bringLayers }),
    }
    const byId =
      image.digest === undefined && task.imageId !== undefined
        ? { ...image, digest: task.imageId }
        : undefined
    const obtainCopy = async (signal: AbortSignal): Promise<boolean> =>
      (found ?? (byId && (await findOrFetch(byId, { task, signal, obstacles })))) !== undefined
    waiting.set(
      task.id,
      () =>
        registries.countOf(wanted) ??
        transfers.get(keyOf(image, pullFor)) ??
        (byId && transfers.get(keyOf(byId))),
    )
    const result = isAsking
      ? await registries.pull(wanted, { obtainCopy, signal })
      : resultWithoutPull(task, found)
    if (isAsking && result.failure === undefined) return result
    const wasBusy = obstacles.some(isBusy)
    // A node behind NAT or a slow link may have responded too late to the first search, which has
    // opened the connections to that node.
    const searchAgain = async (): Promise<FoundImage | undefined> =>
      result.isUnreachable === true || wasBusy ? await fetch(untagged) : undefined
    const searchLast = (): Promise<FoundImage | undefined> =>
      image.digest === undefined
        ? withoutRegistry(image, { id: task.imageId, found, fetch })
        : searchAgain()
    const meant = await retryWhileBusy(searchLast, { obstacles, clock: options.clock, signal })
    if (meant !== undefined) return { name: meant.name }
    const obstacle = result.obstacle ?? findObstacle(task, obstacles)
    // The local image with this name is not the version that the service was created with.
    const isOther = found !== undefined && (task.imageId ?? found.id) !== found.id
    if (isOther && needsOwnBuild(task, image, obstacles)) {
      if (obstacle !== undefined) throw missingImage(task, { obstacle })
      const text = `no manager has sent the deployed build of ${formatImage(image)} (${task.imageId}; load it on a manager, and deploy again), and another build is present`
      throw new CodedError('not-found', text)
    }
    if (obstacle === undefined) {
      return { ...result, ...defined({ copyFailure: explainNoCopy(task, result, obstacles) }) }
    }
    if (isOther && obstacle.code === 'disk-full') throw obstacle
    return { ...result, obstacle }
  }

  return {
    ensure: (task, signal) => ensure(task, signal).finally(() => waiting.delete(task.id)),
    downloadOf: (id) => waiting.get(id)?.(),
  }
}

/**
 * Reports whether another build must not stand in for the task's. A box of a fleet would otherwise run
 * an old program or migration as part of the new revision. However, a box may have its own build of a
 * public name, for example for another architecture, and must be able to restart that offline.
 */
function needsOwnBuild(
  task: Task,
  image: ImageReference,
  obstacles: readonly CodedError[],
): boolean {
  if (!isOnEachNode(task.serviceLabels) || image.digest !== undefined) return false
  const canWait = task.desiredState !== 'running' && findObstacle(task, obstacles) !== undefined
  return canWait || obstacles.length === 0 || isPushed(task, image)
}

function keyOf(image: ImageReference, pullFor?: string): string {
  return JSON.stringify([image, pullFor])
}

function ifForPlatform(
  found: FoundImage | undefined,
  platform: ImagePlatform | undefined,
): FoundImage | undefined {
  if (platform === undefined || !found?.architecture) return found
  return parseArchitecture(found.architecture).architecture === platform.architecture
    ? found
    : undefined
}

function isBusy({ detail }: CodedError): boolean {
  return detail['isBusy'] === true
}

/** Repeats a search for as long as it adds a busy manager to `obstacles`, so that the task does not fail. */
async function retryWhileBusy(
  search: () => Promise<FoundImage | undefined>,
  {
    obstacles,
    clock,
    signal,
  }: { readonly obstacles: CodedError[]; readonly clock: Clock; readonly signal: AbortSignal },
): Promise<FoundImage | undefined> {
  const backoff = new Backoff(backoffLimits, clock)
  for (;;) {
    const earlierCount = obstacles.length
    const found = await search()
    const mayRetry = obstacles.slice(earlierCount).some(isBusy) && backoff.failures < busyRetriesMax
    if (found !== undefined || !mayRetry) return found
    obstacles.length = 0
    await clock.sleep(backoff.nextMs(), signal)
  }
}

/**
 * Reports whether the task's image has a "localhost/" name and was on the manager when the service
 * was created. Ports 80 and 443 of a node belong to the cluster's websites, so they are asked for
 * such an image only as a last resort, or if the service explicitly sets the pull policy "always".
 */
function isPushed(task: Task, image: ImageReference): task is Task & { readonly imageId: string } {
  if (image.domain !== 'localhost' || image.digest !== undefined) return false
  return task.imageId !== undefined && task.serviceLabels[pullPolicyLabel] !== 'always'
}

/**
 * Returns the problem that kept the task's image from this node. An unreachable manager counts only
 * if a manager is known to have had the image, so that a misspelled name is still reported.
 */
function findObstacle({ imageId }: Task, all: readonly CodedError[]): CodedError | undefined {
  const lostManager = all.find(({ code }) => imageId !== undefined && code === 'unavailable')
  return all.find(({ code }) => code === 'disk-full') ?? lostManager
}

/** Explains why the cluster had no copy to offer. That is worth saying if the registry is out of service. */
function explainNoCopy(
  { spec, imageId, serviceLabels }: Task,
  { failure, isUnreachable }: PullResult,
  obstacles: readonly CodedError[],
): string | undefined {
  if (failure === undefined) return undefined
  const failed = obstacles.find(({ code }) => code === 'failed-precondition')
  if (failed !== undefined || isUnreachable !== true) return failed?.message
  if (isOnEachNode(serviceLabels)) return 'no reachable manager has the image'
  return imageId !== undefined || spec.container.image.includes('@')
    ? 'no reachable node has the image'
    : `no manager has the image, and a worker's image cannot be verified without a digest: check its name, or run "agent image load" on a manager`
}

/**
 * Returns the pull result for a task that does not query a registry. The result is a failure unless
 * the image is already on this node.
 */
function resultWithoutPull(
  { spec, serviceLabels }: Task,
  found: FoundImage | undefined,
): PullResult {
  if (found !== undefined) return {}
  const holder = isOnEachNode(serviceLabels) ? 'manager' : 'node'
  const why = `no ${holder} has the image, and the pull policy "never" prevents pulling it`
  return {
    failure: `No such image: ${spec.container.image}: ${why}; load the image on any ${holder}`,
  }
}

/**
 * Returns the error for a task whose image could not be obtained. The reason comes first, because
 * task lists truncate the message. The original pull error, `failure`, is kept in the error's
 * detail.
 */
export function missingImage(task: Task, pulled: PullResult): CodedError {
  const { failure, obstacle, copyFailure } = pulled
  const image = imageOf(task.spec.container)
  if (obstacle?.code === 'disk-full') return obstacle
  if (obstacle !== undefined) {
    const text = `${obstacle.message}, and no other node has sent ${image}`
    return new CodedError('not-found', text, { detail: { image, isManagerAway: true } })
  }
  if (failure === undefined) {
    return new CodedError('not-found', `No such image: ${image}`, { detail: { image } })
  }
  const owner = task.hasClusterLogin === true ? 'cluster' : 'service'
  const cause = explainPull(image, { failure, login: sentCredentials(task.registryAuth), owner })
  const text = copyFailure === undefined ? cause : `${cause}; ${copyFailure}`
  return new CodedError('not-found', text, { detail: { image, pullFailure: failure } })
}

/**
 * Returns the credentials that were sent to the registry. A header that cannot be parsed counts as
 * no credentials.
 */
function sentCredentials(header: string | undefined): RegistryLogin | undefined {
  try {
    return parseRegistryAuth(header)
  } catch {
    return undefined
  }
}

/**
 * Finds an image without using a registry. The function looks for the image that had this name when
 * the service was created, and fetches that image from another node if necessary. If the result is
 * undefined, the caller should use the local image that currently has this name.
 */
async function withoutRegistry(
  image: ImageReference,
  known: {
    /** The ID of the image with which the service was created. */
    readonly id: string | undefined
    readonly found: FoundImage | undefined
    readonly fetch: (image: ImageReference) => Promise<FoundImage | undefined>
  },
): Promise<FoundImage | undefined> {
  const { id, found, fetch } = known
  if (id !== undefined && found?.id === id) return undefined
  const meant = id === undefined ? undefined : await fetch({ ...image, digest: id })
  if (meant !== undefined || found !== undefined) return meant
  return await fetch(image)
}
