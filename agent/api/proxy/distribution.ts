// Responds to GET /distribution/{name}/json on a node with Docker. Docker fetches the manifest for
// every such request, which counts towards Docker Hub's pull limit. The agent therefore asks the
// registry itself, and leaves the request to Docker only if that fails. Docker's error then reaches
// the client, and a setting that only Docker has still takes effect.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { parseImage } from '../../../core/spec/image.ts'
import { withDeadline } from '../../../net/base/abort.ts'
import type { Clock } from '../../base/clock.ts'
import type { LocalImages } from '../../containers/neighbor-images.ts'

/** Returns the body of the response, or undefined if the engine must be asked. */
export type LookUpImage = (
  image: string,
  options: { readonly auth: string | undefined; readonly signal: AbortSignal },
) => Promise<object | undefined>

/** A lookup with a token takes about ten round trips, which may last 2 seconds each. */
const lookupMsMax = 25_000
/**
 * If the agent has waited in vain for `silenceMs`, the registry is left to Docker for `silentMs`, so
 * that clients do not wait twice.
 */
const silenceMs = 5_000
const silentMs = 600_000
const platformKeys = ['architecture', 'os', 'os.version', 'os.features', 'variant']

export function createImageLookup(
  images: Pick<LocalImages, 'registry'>,
  clock: Pick<Clock, 'after' | 'steadyMs'>,
): LookUpImage {
  const silentUntilMs = new Map<string, number>()
  return async (name, { auth = '', signal: caller }) => {
    for (const [domain, ms] of silentUntilMs)
      if (ms <= clock.steadyMs()) silentUntilMs.delete(domain)
    const image = parseImage(name)
    if (image === undefined || silentUntilMs.has(image.domain)) return undefined
    const { describeRemoteImage } = await import('../../containers/images/image-pull.ts')
    const startMs = clock.steadyMs()
    return await withDeadline({ clock, timeoutMs: lookupMsMax }, async (deadline) => {
      const signal = AbortSignal.any([caller, deadline])
      try {
        const registry = await images.registry(signal)
        const found = await describeRemoteImage(registry, { image, auth, signal })
        return {
          Descriptor: { mediaType: found.mediaType, digest: found.digest, size: found.sizeBytes },
          Platforms: found.platformFields.map((fields) => ({
            architecture: '',
            os: '',
            ...Object.fromEntries(
              Object.entries(fields).filter(([key]) => platformKeys.includes(key)),
            ),
          })),
        }
      } catch (error) {
        const isUnanswered = hasCode(error, 'unavailable') && error.detail['status'] === undefined
        const isSilent =
          deadline.aborted || (isUnanswered && clock.steadyMs() - startMs > silenceMs)
        if (isSilent) silentUntilMs.set(image.domain, clock.steadyMs() + silentMs)
        if (error instanceof CodedError || signal.aborted) return undefined
        throw error
      }
    })
  }
}
