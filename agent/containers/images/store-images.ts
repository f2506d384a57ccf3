// Exports images from the agent's own store to other nodes, and imports images from them.

import { CodedError } from '../../../core/base/error.ts'
import { formatImage, type ImageReference } from '../../../core/spec/image.ts'
import { digestOf } from '../../base/sha256.ts'
import { type LocalImages, namesFor } from '../neighbor-images.ts'
import type { ImageStore } from './image-store.ts'
import { isProofOf } from './manifest-chain.ts'
import { storePulls } from './store-pulls.ts'

export function storeImages(images: ImageStore): LocalImages {
  // If this node already uses a name for another image, that image keeps the name.
  const freeNames = (image: ImageReference, id: string): readonly string[] =>
    namesFor(image, id).filter((name) => images.find(name) === undefined)
  const { manifests } = images
  return {
    manifests,
    registry: async () => images.registry,
    has: async (image) => images.find(formatImage(image)) !== undefined,
    keep: (ids) => images.keep(ids),
    follow: (needed, fleetOf) => images.follow(needed, fleetOf),
    layers: () => images.layerIds(),
    open: async (image, { without }) => {
      const name = formatImage(image)
      const found = images.find(name)
      return found === undefined ? undefined : images.save([name], { without: new Set(without) })
    },
    take: async (archive, { image, isTrusted, signal }) => {
      const chain = await manifests.follow(image.digest ?? '')
      await images.load(archive, {
        signal,
        namesOf: (id) => {
          if (!isTrusted && id !== image.digest && !isProofOf(chain, id))
            throw unexpectedImageError(id)
          return freeNames(image, id)
        },
      })
    },
    checksManifests: false,
    unpacked: images.unpacked(),
    cache: storePulls(images, { isCached: true }),
    export: async (image) => {
      const { documents } = await manifests.follow(image.digest ?? '')
      const exported = await images.export(formatImage(image))
      return exported && { ...exported, manifests: documents }
    },
    assemble: (source, assembly) =>
      images.assemble(source, assembly, () => freeNames(assembly.image, digestOf(source))),
  }
}

/**
 * Returns the error that is thrown when a worker sends a different image than the requested one.
 */
export function unexpectedImageError(id: string): CodedError {
  return new CodedError('permission-denied', `it sent ${id} instead of the requested image`)
}
