// Defines the interface through which image-pulls.ts finds and pulls images, in Docker or in the
// agent's own store.

import type { CodedError } from '../../core/base/error.ts'
import type { LayerReport } from '../../core/object/image-download.ts'
import type { ImageReference } from '../../core/spec/image.ts'
import type { ImagePlatform } from './images/platform.ts'

/** The result of a pull. `failure` is the reason for a failed pull, and is absent on success. */
export interface PullResult {
  readonly failure?: string
  /**
   * Set if the image may well exist, but a problem of a node prevented its transfer. The code is
   * `disk-full`, or `unavailable` if a manager could not be reached.
   */
  readonly obstacle?: CodedError
  /** Whether the registry could not be reached, or has limited its requests. */
  readonly isUnreachable?: boolean
  /** Why no other node has supplied the image instead of the registry. */
  readonly copyFailure?: string
}

export interface WantedImage {
  readonly image: ImageReference
  /** X-Registry-Auth as the client sent it. */
  readonly auth: string | undefined
  /** The default is the best platform for this machine. */
  readonly platform?: ImagePlatform
  /** The built-in runtime calls this before it downloads layers, and then downloads only those that it still lacks. */
  readonly bringLayers?: (signal: AbortSignal) => Promise<unknown>
}

export interface PullSource {
  /**
   * Finds a local image, by digest if the reference has one. The digest may also be an image ID.
   * Returns undefined if the image is absent.
   */
  readonly find: (image: ImageReference, signal: AbortSignal) => Promise<FoundImage | undefined>
  /**
   * Pulls an image and calls `onAnswer` with each progress report. A registry error is
   * returned in the result instead of being thrown. Throws `unavailable` if the engine is
   * unreachable, or the signal's abort reason.
   */
  readonly pull: (
    wanted: WantedImage,
    options: { readonly signal: AbortSignal; readonly onAnswer: (report: LayerReport) => void },
  ) => Promise<PullResult>
}

export interface FoundImage {
  /** The image's local name. */
  readonly name: string
  readonly id: string
  readonly architecture?: string
}
