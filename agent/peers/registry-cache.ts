// Lets a manager pull an image from its registry for a worker on a metered link, which can then receive the
// image as deltas (delta-sender.ts). The manager stores the image under the digest of the manifest for the
// worker's platform, so it can hold one image for each architecture, and its own tags stay as they are.
//
// The response has the lines "DONE TOTAL" with the bytes of the pull, and ends with that digest. Without a
// digest, the worker asks the next manager, and finally the registry (pulled-copy.ts).

import { CodedError, reasonOf } from '../../core/base/error.ts'
import { formatImage, type ImageReference } from '../../core/spec/image.ts'
import { parseRegistryAuth } from '../../core/spec/registry-login.ts'
import { untilAborted, withDeadline, within } from '../../net/base/abort.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { choosePlatform, isIndex, parsePlatform } from '../containers/images/platform.ts'
import type { LocalImages } from '../containers/neighbor-images.ts'
import { RegistryPulls, type RegistryPullsOptions } from '../containers/registry-pulls.ts'

export interface CachePlan {
  /** Identifies the version of the task. A tag is looked up again for another version. */
  readonly version: string
  readonly auth: string | undefined
  /** The pinned image that the task replaces, which the delta needs as its base. */
  readonly earlier: ImageReference | undefined
}

/** `platform` is the worker's architecture, or the 32-bit platform that its task needs. */
type Request = CachePlan & { readonly platform: string }

interface RegistryCacheOptions extends RegistryPullsOptions {
  readonly images: Pick<LocalImages, 'registry'>
}

/** A worker uses the registry itself if the manager cannot get the manifest within this time. */
const lookupMsMax = 15_000
/** How long a lookup or a failed pull is remembered, so that many workers cause few requests. */
const rememberedMs = 60_000
const progressMs = 2_000
const namesMax = 1_000

export class RegistryCache {
  readonly #options: RegistryCacheOptions
  readonly #pulls: RegistryPulls
  /** The images for single platforms. The result is undefined after a failure. */
  readonly #lookups = new Map<
    string,
    { readonly atMs: number; readonly result: Promise<ImageReference | undefined> }
  >()
  readonly #names = new Map<string, Set<string>>()

  constructor(options: RegistryCacheOptions) {
    this.#options = options
    this.#pulls = new RegistryPulls(options)
  }

  /** Returns the names in tasks for which a cached image stands. Their permits also cover that image. */
  namesOf(exact: string): Iterable<string> {
    return this.#names.get(exact) ?? []
  }

  async answer(stream: MuxStream, image: ImageReference, plan: Request): Promise<void> {
    // The base comes first, because other workers may copy the image as soon as it is here.
    const lookup = this.#lookUp(image, plan)
    if ((await untilAborted(lookup, stream.signal)) === undefined) return
    if (plan.earlier !== undefined) await this.#pull(stream, plan.earlier, plan)
    const exact = await this.#pull(stream, image, plan)
    if (exact === undefined) return
    if (this.#names.size > namesMax) this.#names.clear()
    const name = formatImage(exact)
    this.#names.set(name, new Set(this.namesOf(name)).add(formatImage(image)))
    await stream.write(Buffer.from(`${exact.digest}\n`))
  }

  async #pull(
    stream: MuxStream,
    image: ImageReference,
    plan: Request,
  ): Promise<ImageReference | undefined> {
    const { clock } = this.#options
    const { signal } = stream
    const exact = await untilAborted(this.#lookUp(image, plan), signal)
    if (exact === undefined) return undefined
    const wanted = { image: exact, auth: plan.auth }
    const pull = this.#pulls.pull(wanted, { obtainCopy: async () => false, signal })
    for (let sent = ''; ; ) {
      const result = await within({ clock, timeoutMs: progressMs }, pull)
      if (result !== undefined && result.failure === undefined) return exact
      if (result !== undefined) {
        const failed = { atMs: clock.steadyMs(), result: Promise.resolve(undefined) }
        this.#lookups.set(keyOf(image, plan), failed)
        return undefined
      }
      const count = this.#pulls.countOf(wanted)
      const line = count === undefined ? sent : `${count.doneBytes} ${count.totalBytes}\n`
      if (line !== sent) await stream.write(Buffer.from(line))
      sent = line
    }
  }

  #lookUp(image: ImageReference, plan: Request): Promise<ImageReference | undefined> {
    const { images, clock, log } = this.#options
    for (const [key, { atMs }] of this.#lookups)
      if (clock.steadyMs() - atMs > rememberedMs) this.#lookups.delete(key)
    const known = this.#lookups.get(keyOf(image, plan))
    if (known !== undefined) return known.result
    const reason = new CodedError('timeout', `${image.domain} did not respond`)
    const result = withDeadline({ clock, timeoutMs: lookupMsMax, reason }, async (signal) => {
      const { domain, path, tag = 'latest' } = image
      const platform = plan.platform.includes('/') ? parsePlatform(plan.platform) : plan.platform
      const registry = await images.registry(signal)
      const access = { credentials: parseRegistryAuth(plan.auth), signal }
      const { json, digest } = await (image.digest === undefined
        ? registry.currentManifest(image, tag, access)
        : registry.manifest(image, image.digest, access))
      return {
        domain,
        path,
        digest: isIndex(json) ? choosePlatform(json, platform).digest : digest,
      }
    }).catch((error: unknown) => {
      log('info', 'image.pull-failed', { ...image, reason: reasonOf(error) })
      return undefined
    })
    this.#lookups.set(keyOf(image, plan), { atMs: clock.steadyMs(), result })
    return result
  }
}

function keyOf(image: ImageReference, { version, auth, platform }: Request): string {
  return JSON.stringify([image, version, auth, platform])
}
