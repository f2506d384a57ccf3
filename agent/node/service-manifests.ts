// Keeps the manifests of running tasks' pinned images on every manager. A worker's copy of such an
// image is accepted only with its manifests (agent/containers/images/manifest-chain.ts), and a worker
// lacks them if an earlier release pulled the image. The other nodes are asked first, so the cluster
// requests each manifest from its registry only once.

import { hasCode, reasonOf } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { dayMs, minuteMs } from '../../core/base/time.ts'
import { withLogin } from '../../core/dispatch/logins.ts'
import { pullPolicyOf } from '../../core/object/pull-policy.ts'
import type { Task } from '../../core/object/task.ts'
import { formatImage, type ImageReference, parseImage } from '../../core/spec/image.ts'
import { parseRegistryAuth } from '../../core/spec/registry-login.ts'
import type { View } from '../../core/store/view.ts'
import type { Clock } from '../base/clock.ts'
import { digestInIndex, followManifests } from '../containers/images/manifest-chain.ts'
import { platformOf, platformOfTask } from '../containers/images/platform.ts'
import type { LocalImages, ManifestSource } from '../containers/neighbor-images.ts'

export interface ServiceManifestsOptions {
  readonly images: Pick<LocalImages, 'manifests' | 'registry'>
  readonly neighbors: ManifestSource
  readonly clock: Pick<Clock, 'steadyMs'>
  readonly log: Log
}

interface Wanted {
  readonly image: ImageReference & { readonly digest: string }
  readonly architecture: string
  readonly task: Task
}

const retryMs = 10 * minuteMs
/** Docker Hub allows 100 anonymous pulls in six hours, and most of them must be left for tasks. */
const hubBudget = { count: 20, periodMs: 360 * minuteMs }

export class ServiceManifests {
  readonly #options: ServiceManifestsOptions
  /** When to look at an image again, by its name and architecture. */
  #dueAtMs = new Map<string, number>()
  #hubFetchesMs: readonly number[] = []

  constructor(options: ServiceManifestsOptions) {
    this.#options = options
  }

  /** Fetches the manifests that this manager lacks. Throws only the signal's reason. */
  async fetchMissing(view: View, signal: AbortSignal): Promise<void> {
    const { clock, log } = this.#options
    const wanted = wantedManifests(view)
    this.#dueAtMs = new Map([...this.#dueAtMs].filter(([key]) => wanted.has(key)))
    for (const [key, each] of wanted) {
      if (clock.steadyMs() < (this.#dueAtMs.get(key) ?? 0)) continue
      const waitMs = await this.#fetch(each, signal).catch((error: unknown) => {
        signal.throwIfAborted()
        log('info', 'image.not-kept', { image: formatImage(each.image), reason: reasonOf(error) })
        // A digest that is an image ID is in no registry.
        return hasCode(error, 'not-found') ? dayMs : retryMs
      })
      this.#dueAtMs.set(key, clock.steadyMs() + waitMs)
    }
  }

  /** Returns the time until the image should be looked at again. */
  async #fetch({ image, architecture, task }: Wanted, signal: AbortSignal): Promise<number> {
    const { images, neighbors } = this.#options
    const own = await images.manifests.follow(image.digest, { architecture })
    if (own.type !== 'incomplete') return dayMs
    if (await neighbors.bringManifests(image, { architecture, signal })) return dayMs
    if (image.domain === 'localhost' || pullPolicyOf(task.serviceLabels) === 'never') return dayMs
    if (image.domain === 'docker.io' && !this.#spendHubBudget()) return retryMs
    const registry = await images.registry(signal)
    const access = { credentials: parseRegistryAuth(task.registryAuth), signal }
    // The client stores each manifest that it fetches.
    await followManifests(
      image.digest,
      architecture,
      async (digest) => (await registry.manifest(image, digest, access)).bytes,
    )
    return dayMs
  }

  #spendHubBudget(): boolean {
    const nowMs = this.#options.clock.steadyMs()
    const recent = this.#hubFetchesMs.filter((atMs) => nowMs - atMs < hubBudget.periodMs)
    if (recent.length >= hubBudget.count) return false
    this.#hubFetchesMs = [...recent, nowMs]
    return true
  }
}

/** Returns the pinned indexes of tasks that would use this 32-bit image on the node. */
export async function findIndexes(
  view: View,
  manifests: LocalImages['manifests'],
  { nodeId, image }: { readonly nodeId: NodeId; readonly image: ImageReference },
): Promise<readonly ImageReference[]> {
  if (image.digest === undefined) return []
  const architecture = view.get('node', nodeId)?.description?.platform.architecture ?? ''
  const bySpec = new Map(
    view.all('task').map((task) => [`${task.serviceId} ${task.specVersion}`, task]),
  )
  const found: ImageReference[] = []
  for (const task of bySpec.values()) {
    const platform = platformOfTask(task, architecture)
    const digest = parseImage(task.spec.container.image)?.digest
    if (platform === undefined || digest === undefined) continue
    if (digestInIndex(await manifests.read(digest), platform) === image.digest)
      found.push({ ...image, digest })
  }
  return found
}

function wantedManifests(view: View): ReadonlyMap<string, Wanted> {
  const wanted = new Map<string, Wanted>()
  const seen = new Set<string>()
  for (const task of view.all('task')) {
    if (task.status.state !== 'running' || task.nodeId === undefined) continue
    const platform = view.get('node', task.nodeId)?.description?.platform
    const own = platformOf({ platform })
    const { architecture } = platformOfTask(task, own.architecture) ?? own
    const key = `${task.spec.container.image} ${architecture}`
    if (seen.has(key)) continue
    seen.add(key)
    const image = parseImage(task.spec.container.image)
    if (image?.digest === undefined) continue
    const pinned = { ...image, digest: image.digest }
    wanted.set(key, { image: pinned, architecture, task: withLogin(view, task) })
  }
  return wanted
}
