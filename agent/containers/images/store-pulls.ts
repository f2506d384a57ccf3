// Finds and pulls images through the agent's own store, on behalf of
// agent/containers/image-pulls.ts.

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { formatImage } from '../../../core/spec/image.ts'
import type { PullSource } from '../pull-source.ts'
import type { ImageStore } from './image-store.ts'

export function storePulls(images: ImageStore, { isCached = false } = {}): PullSource {
  return {
    find: async (image) => {
      const found = images.find(formatImage(image))
      return found === undefined
        ? undefined
        : { name: found.id, id: found.id, architecture: found.document.architecture }
    },
    pull: async ({ image, auth, platform, bringLayers }, { signal, onAnswer }) => {
      try {
        const given = defined({ auth, platform, bringLayers })
        await images.pull(formatImage(image), { ...given, isCached, signal, onProgress: onAnswer })
        return {}
      } catch (error) {
        signal.throwIfAborted()
        if (!(error instanceof CodedError)) throw error
        if (error.code === 'disk-full') return { failure: error.message, obstacle: error }
        // If a registry rejects a request because of its rate limit, the registry is treated as
        // unreachable, so that it is not queried for a while.
        const isUnreachable = hasCode(error, 'unavailable', 'resource-exhausted')
        return { failure: error.message, isUnreachable }
      }
    },
  }
}
