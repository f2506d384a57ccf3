// Defines the types for an image that is being added to the store from a registry or an archive.

import type { FileRange } from './unpack.ts'

export interface IncomingImage {
  /** The exact bytes of the image configuration. Their digest is the image ID. */
  readonly source: Uint8Array
  /** The layer archives, lowest first. Only missing layers are fetched. */
  readonly layers: readonly LayerSource[]
  readonly references: readonly string[]
  /** Whether a user pulled or loaded the image. Such an image is never removed automatically. */
  readonly isKept: boolean
  /**
   * Whether a user pushed the image to this node in advance, for a service that will use it later.
   */
  readonly isPushed?: boolean
  /** Whether this manager pulls the image for other nodes. */
  readonly isCached?: boolean
}

export interface LayerSource {
  /** The layer's name in progress reports. */
  readonly name: string
  /** The number of bytes that `fetch` writes to disk. It is absent if the archive is on disk. */
  readonly downloadBytes?: number
  readonly fetch: (signal: AbortSignal) => Promise<FileRange>
  /** Protects the archive from automatic removal until the result is called. */
  readonly hold?: () => () => void
  /** Called when the archive is no longer needed. */
  readonly done?: () => Promise<void>
}

/** A progress report of a pull, with Docker's status texts. */
export interface PullProgress {
  /** A prefix of the layer's digest. It is absent if the report concerns the whole image. */
  readonly layer?: string
  readonly status: string
  readonly currentBytes?: number
  readonly totalBytes?: number
}

export interface ProgressOptions {
  readonly signal: AbortSignal
  readonly onProgress?: (event: PullProgress) => void
}
