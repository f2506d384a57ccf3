// Defines the interfaces for copying images between nodes. Copying makes an image on one node
// available to the whole cluster. image-pulls.ts decides when to query other nodes, and
// agent/peers/node-images.ts transfers the images.

import type { OnDownload } from '../../core/object/image-download.ts'
import { formatImage, type ImageReference } from '../../core/spec/image.ts'

/** The other nodes of the cluster, as a source of images. */
export interface Neighbors {
  /**
   * Fetches an image from another node and reports whether it succeeded. Throws `disk-full` if
   * the image does not fit, `unavailable` if no node sent the image and a manager was unreachable,
   * or the signal's abort reason.
   */
  readonly bring: (
    image: ImageReference,
    signal: AbortSignal,
    onDownload?: OnDownload,
  ) => Promise<boolean>
}

/** Exports this node's images to other nodes, and imports images from them. */
export interface LocalImages {
  readonly has: (image: ImageReference, signal: AbortSignal) => Promise<boolean>
  /** Protects the given images from automatic removal until the next call, even across restarts. */
  readonly keep: (ids: ReadonlySet<string>) => Promise<void>
  /**
   * Sets the function that returns the current argument for `keep`, or undefined if that is unknown.
   * Only a store that removes images automatically has this method.
   */
  readonly follow?: (needed: () => ReadonlySet<string> | undefined) => void
  /**
   * Returns the digests of the layers that this node already has. A sender can omit these layers.
   */
  readonly layers: () => readonly string[]
  /**
   * Returns an archive in the format of `docker save`, or undefined if this node lacks the image.
   */
  readonly open: (
    image: ImageReference,
    options: { readonly without: readonly string[]; readonly signal: AbortSignal },
  ) => Promise<AsyncIterable<Uint8Array> | undefined>
  /**
   * Imports an archive as the requested image. Unless the sender is trusted, throws
   * `permission-denied` if the image ID differs from the requested digest.
   */
  readonly take: (
    archive: AsyncIterable<Uint8Array>,
    options: {
      readonly image: ImageReference
      readonly isTrusted: boolean
      readonly signal: AbortSignal
    },
  ) => Promise<void>
}

/**
 * Returns the names to give an image that was requested as `image`: the name with its tag, and the
 * name with its digest. The name with the digest is omitted if that digest is the image ID.
 */
export function namesFor(image: ImageReference, id: string): readonly string[] {
  const { digest, ...named } = image
  const byTag = image.tag === undefined && digest !== undefined ? [] : [formatImage(named)]
  return digest === undefined || digest === id ? byTag : [...byTag, formatImage(image)]
}
