// Copies images that are in no registry to every manager. Such images come from `agent image push`
// and `load`, for example. New nodes can then fetch these images even if the node that first
// received them is gone.
//
// Once a minute, each manager retains the images that the current and previous specs of services
// refer to (Service.imageIds), and those of the revisions to which stacks would be rolled back. The
// manager fetches missing images from other nodes, and also the manifests of the images that are in a
// registry (service-manifests.ts). This file stores no state of its own.
//
// Skep cannot keep a prune on Docker's own socket from deleting such an image, so it reports the loss.

import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { lookUp } from '../../core/base/look-up.ts'
import { buildsOf } from '../../core/control/images/image-ids.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { isOnEachNode } from '../../core/object/node-scope.ts'
import { revisionOf } from '../../core/object/stack-revision.ts'
import { trafficProfileLabel } from '../../core/object/traffic-profile.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { contentOf } from '../../core/store/stack-history.ts'
import type { View } from '../../core/store/view.ts'
import type { Clock } from '../base/clock.ts'
import type { LocalImages, ManifestSource, Neighbors } from '../containers/neighbor-images.ts'
import { ServiceManifests } from './service-manifests.ts'

export interface ServiceImages {
  readonly start: () => void
  readonly close: () => void
}

const lookMs = 60_000
/** The delay before retrying an image that no node could provide. */
const retryMs = 600_000

export function createServiceImages(options: {
  /**
   * Reports whether this node is a manager, even if it is locked or still starting. A locked or
   * starting manager keeps the images that it retained earlier.
   */
  readonly isManager: () => boolean
  /** Returns this manager's local view of the cluster state, even if there is no leader. */
  readonly view: () => View | undefined
  readonly images: Pick<LocalImages, 'has' | 'keep' | 'follow' | 'manifests' | 'registry'>
  readonly neighbors: Neighbors & ManifestSource
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}): ServiceImages {
  const { images, neighbors, clock, log } = options
  const closing = new AbortController()
  const { signal } = closing
  const missedAtMs = new Map<string, number>()
  /** The needed images that this manager has had. */
  const seenIds = new Set<string>()
  const manifests = new ServiceManifests(options)
  let cancel: (() => void) | undefined

  const fetchMissing = async (wanted: ReadonlyMap<string, ImageReference>): Promise<void> => {
    for (const [id, image] of wanted) {
      const missedMs = clock.steadyMs() - (missedAtMs.get(id) ?? -Infinity)
      if (missedMs < retryMs || (await images.has(image, signal))) continue
      const isBrought = await neighbors.bring(image, signal).catch((error: unknown) => {
        signal.throwIfAborted()
        log('info', 'image.not-kept', { image: id, reason: reasonOf(error) })
        return false
      })
      if (isBrought) missedAtMs.delete(id)
      else missedAtMs.set(id, clock.steadyMs())
    }
  }
  const reportDeleted = async (wanted: ReadonlyMap<string, ImageReference>): Promise<void> => {
    for (const id of seenIds) if (!wanted.has(id)) seenIds.delete(id)
    const deleted: string[] = []
    for (const [id, image] of wanted) {
      const { digest: _id, ...named } = image
      if (await images.has(image, signal)) seenIds.add(id)
      else if (seenIds.has(id)) deleted.push(formatImage(named))
    }
    if (deleted.length > 0) log('error', 'image.deleted', { reason: deleted.join(', ') })
  }
  const look = async (): Promise<void> => {
    const view = options.view()
    if (view === undefined) return options.isManager() ? undefined : images.keep(new Set())
    const wanted = imagesOfServices(view)
    await images.keep(new Set(wanted.keys()))
    for (const id of missedAtMs.keys()) if (!wanted.has(id)) missedAtMs.delete(id)
    await manifests.fetchMissing(view, signal)
    // If the cluster is configured for metered network traffic, an image is transferred only to
    // nodes whose tasks need it.
    const isMetered = view.cluster()?.spec.labels[trafficProfileLabel] === 'metered'
    if (!isMetered) await fetchMissing(wanted)
    await reportDeleted(wanted)
  }
  /** The nodes are asked only for a digest that a service has, so a new image waits for no node. */
  const askForManifest = async (image: ImageReference, asker: AbortSignal): Promise<void> => {
    const isUsed = (options.view()?.all('service') ?? []).some(({ spec }) =>
      spec.task.container.image.endsWith(`@${image.digest}`),
    )
    if (isUsed) await neighbors.bringManifests(image, { signal: asker })
  }
  const start = (): void => {
    cancel = clock.after(lookMs, () => {
      look()
        .catch((error: unknown) => {
          // The usual cause is that the engine is not running.
          if (!signal.aborted) log('info', 'image.not-kept', { reason: reasonOf(error) })
        })
        .finally(() => signal.aborted || start())
    })
  }
  /** Returns the images that services need now, because the last check may be a minute old. */
  const needed = (): ReadonlySet<string> | undefined => {
    const view = signal.aborted ? undefined : options.view()
    // A manager that is still loading the cluster state does not know the services yet.
    return view?.cluster() === undefined ? undefined : new Set(imagesOfServices(view).keys())
  }
  return {
    start: () => {
      images.follow?.(needed, (imageId) => fleetOf(options.view(), imageId))
      images.manifests.useCluster(askForManifest)
      start()
    },
    close: () => {
      closing.abort()
      images.manifests.useCluster(undefined)
      cancel?.()
    },
  }
}

/** Returns the name of a fleet that offers the build to any of its nodes. */
function fleetOf(view: View | undefined, imageId: string): string | undefined {
  const service = view
    ?.all('service')
    .filter(({ spec, pilot }) => pilot || isOnEachNode(spec.labels))
    .find(({ spec, imageIds, pilot, hold }) =>
      [
        lookUp(imageIds, spec.task.container.image),
        pilot?.fleet.imageId,
        ...(hold?.versions ?? []).map(({ version }) => version?.imageId),
      ].includes(imageId),
    )
  return service?.spec.labels[namespaceLabel]
}

/** Returns the images that services refer to, keyed by image ID. */
function imagesOfServices(view: View): ReadonlyMap<string, ImageReference> {
  const named = view.all('service').flatMap(buildsOf)
  for (const { version } of view.all('service').flatMap(({ hold }) => hold?.versions ?? []))
    if (version?.imageId !== undefined) named.push([version.spec.container.image, version.imageId])
  for (const { history } of view.all('stack')) {
    const targets = [history?.good, revisionOf(history, history?.current)?.previous]
    const parts = targets.flatMap((number) => revisionOf(history, number)?.parts ?? [])
    for (const { spec, imageId } of contentOf(view, { parts }).services) {
      if (imageId !== undefined) named.push([spec.task.container.image, imageId])
    }
  }
  return new Map(
    named.flatMap(([name, id]) => {
      const image = parseImage(name)
      return image === undefined ? [] : [[id, { ...image, digest: id }] as const]
    }),
  )
}
