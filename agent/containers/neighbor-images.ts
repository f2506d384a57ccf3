// Defines the interfaces for copying images between nodes. Copying makes an image on one node
// available to the whole cluster. image-pulls.ts decides when to query other nodes, and
// agent/peers/node-images.ts transfers the images.

import type { OnDownload } from '../../core/object/image-download.ts'
import type { Task } from '../../core/object/task.ts'
import { formatImage, type ImageReference } from '../../core/spec/image.ts'
import type { DiskReclaimer } from './disk-reclaimer.ts'
import type { SavedLayer } from './images/image-save.ts'
import type { ManifestStore } from './images/manifest-store.ts'
import type { RegistryClient } from './images/registry/registry-client.ts'
import type { FileRange } from './images/unpack.ts'
import type { PullSource } from './pull-source.ts'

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
    options?: BringOptions,
  ) => Promise<boolean>
  /**
   * Returns the document with the digest of a task's image from this node, another node or the registry.
   * Returns undefined if none of them supplies it.
   */
  readonly findManifest?: (
    image: ImageReference,
    task: Task,
    signal: AbortSignal,
  ) => Promise<Uint8Array | undefined>
}

export interface BringOptions {
  readonly onDownload?: OnDownload
  /** Receives the reason for each transfer that has failed. */
  readonly onFailure?: (reason: string) => void
  /** If true, this node neither asks a worker nor passes the arriving layers on to one. */
  readonly isFromManagers?: boolean
  /**
   * If set, the only source is a manager that pulls the image from its registry for this node. The value is
   * this node's architecture, or a 32-bit platform such as "linux/arm/v7".
   */
  readonly pullFor?: string | undefined
}

/** The other nodes of the cluster, as a source of manifests. */
export interface ManifestSource {
  /**
   * Copies the manifests of a pinned image into this node's store, and reports whether their chain
   * is then complete for the architecture. Without an architecture, only the document with the
   * image's digest is needed. Throws only the signal's reason.
   */
  readonly bringManifests: (
    image: ImageReference,
    options: { readonly architecture?: string; readonly signal: AbortSignal },
  ) => Promise<boolean>
}

/** Exports this node's images to other nodes, and imports images from them. */
export interface LocalImages {
  readonly manifests: ManifestStore
  /** Returns a client that has the runtime's settings and uses `manifests`. Do not close it. */
  readonly registry: (signal: AbortSignal) => Promise<RegistryClient>
  readonly has: (image: ImageReference, signal: AbortSignal) => Promise<boolean>
  /** Protects the given images from automatic removal until the next call, even across restarts. */
  readonly keep: (ids: ReadonlySet<string>) => Promise<void>
  /**
   * Sets the function that returns the current argument for `keep`, or undefined if that is unknown.
   * `fleetOf` names a fleet that deploys an image, whose removal must then be forced.
   * Only a store that removes images automatically has this method.
   */
  readonly follow?: (
    needed: () => ReadonlySet<string> | undefined,
    fleetOf: (imageId: string) => string | undefined,
  ) => void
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
   * `permission-denied` unless the requested digest is the image ID or leads to it in `manifests`.
   */
  readonly take: (
    archive: AsyncIterable<Uint8Array>,
    options: {
      readonly image: ImageReference
      readonly isTrusted: boolean
      readonly signal: AbortSignal
    },
  ) => Promise<void>
  /** Whether `take` accepts a manifest in the archive as proof that an image has a digest. */
  readonly checksManifests: boolean
  /** Opens the single layers of an image. Returns undefined if this node lacks the image. */
  readonly export: (
    image: ImageReference,
    signal: AbortSignal,
  ) => Promise<ExportedImage | undefined>
  /** Adds the image with this configuration, which the caller has verified, as the requested image. */
  readonly assemble: (source: Uint8Array, options: Assembly) => Promise<void>
  /** Only the built-in runtime has this. */
  readonly unpacked?: UnpackedLayers
  /** Pulls images of any platform for other nodes. Only the built-in runtime has this. */
  readonly cache?: PullSource
}

/** The access to single files of layers, which deltas need (agent/containers/images/delta). */
export interface UnpackedLayers {
  readonly partialDirectory: string
  /** Returns the IDs of all images. Those that containers use come first, and then the recently used ones. */
  readonly recentImages: () => readonly string[]
  /** Returns an image's configuration and its layers. */
  readonly describe: (
    id: string,
  ) => Promise<{ readonly source: Uint8Array; readonly diffIds: readonly string[] } | undefined>
  /** Throws `not-found`. */
  readonly directoryOf: (diffId: string) => string
}

export interface ExportedImage {
  /** The exact bytes of the image configuration. */
  readonly source: Uint8Array
  /** The uncompressed layers, lowest first. */
  readonly layers: readonly SavedLayer[]
  /** Whether the archive from `open` contains a manifest that has the requested digest. */
  readonly hasManifest: boolean
  /** The start of the chain from the requested digest, as far as this node has it. */
  readonly manifests?: readonly Uint8Array[]
  readonly close: () => void
}

export interface Assembly {
  readonly image: ImageReference
  /** Downloads and verifies the layers with these distinct digests. It is called once. */
  readonly download: (
    diffIds: readonly string[],
    place: LayerPlace,
  ) => Promise<ReadonlyMap<string, FileRange>>
  readonly signal: AbortSignal
}

/** The directory for partial layers, and the means of freeing space there. */
export interface LayerPlace {
  readonly directory: string
  readonly reclaimer?: Pick<DiskReclaimer, 'withRoom'>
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
