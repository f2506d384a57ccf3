// Defines the progress of the image download for which a task is waiting.

/** The bytes of an image that a node has received. Layers that the node already had do not count. */
export interface DownloadCount {
  /** The registry's domain, or the ID of the node that sends the image. */
  readonly source: string
  readonly sourceType: 'registry' | 'node'
  readonly doneBytes: number
  /** Absent if the source does not state the size. */
  readonly totalBytes?: number
  /** True if `totalBytes` omits layers whose sizes are not known yet. */
  readonly isTotalPartial?: boolean
}

/** Receives the current count. It is cheap enough to be called for each chunk of data. */
export type OnDownload = (count: DownloadCount) => void
