// An image on its way into the store, from a registry or an archive.

import type { FileRange } from './unpack.ts'

export interface IncomingImage {
  /** The configuration, byte for byte: its digest is the image's id. */
  readonly source: Uint8Array
  /** Archives of the layers, the lowest first. Fetched only if the layer is missing. */
  readonly layers: readonly LayerSource[]
  readonly references: readonly string[]
  /** A person brought it: it goes only when a person says so. */
  readonly isKept: boolean
  /** It comes ahead of the service that is to name it. */
  readonly isPushed?: boolean
}

export interface LayerSource {
  /** What progress calls it. */
  readonly name: string
  readonly fetch: (signal: AbortSignal) => Promise<FileRange>
  /** The archive is not needed any more. */
  readonly done?: () => Promise<void>
}

/** What a person sees of a pull, in Docker's words. */
export interface PullProgress {
  /** The layer that it is about, by the beginning of its digest; absent for the image as a whole. */
  readonly layer?: string
  readonly status: string
  readonly currentBytes?: number
  readonly totalBytes?: number
}

export interface ProgressOptions {
  readonly signal: AbortSignal
  readonly onProgress?: (event: PullProgress) => void
}
