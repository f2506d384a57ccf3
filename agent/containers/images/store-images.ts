// Exports images from the agent's own store to other nodes, and imports images from them.

import { CodedError } from '../../../core/base/error.ts'
import { formatImage } from '../../../core/spec/image.ts'
import { type LocalImages, namesFor } from '../neighbor-images.ts'
import type { ImageStore } from './image-store.ts'

export function storeImages(images: ImageStore): LocalImages {
  return {
    has: async (image) => images.find(formatImage(image)) !== undefined,
    keep: (ids) => images.keep(ids),
    follow: (needed) => images.follow(needed),
    layers: () => images.layerIds(),
    open: async (image, { without }) => {
      const name = formatImage(image)
      const found = images.find(name)
      return found === undefined ? undefined : images.save([name], { without: new Set(without) })
    },
    take: async (archive, { image, isTrusted, signal }) => {
      await images.load(archive, {
        signal,
        namesOf: (id) => {
          if (!isTrusted && id !== image.digest) throw unexpectedImageError(id)
          // If this node already uses a name for another image, that image keeps the name.
          return namesFor(image, id).filter((name) => images.find(name) === undefined)
        },
      })
    },
  }
}

/**
 * Returns the error that is thrown when a worker sends a different image than the requested one.
 */
export function unexpectedImageError(id: string): CodedError {
  return new CodedError('permission-denied', `a node sent ${id} instead of the requested image`)
}
