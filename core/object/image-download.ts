// Defines the progress of the image download for which a task is waiting, and adds it up from the
// reports that Docker and the built-in runtime give for each layer of a pull.

import { type JsonRecord, number, record, text } from '../base/loose-json.ts'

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

/** The progress as a node reports it in the status of a task (agent/worker/download-watch.ts). */
export interface ImageDownload extends DownloadCount {
  readonly bytesPerSecond: number
  /** True if the node has received no image data for `downloadStallMs`. */
  readonly isStalled?: boolean
}

/** Docker reports only every 512 kB, which takes more than a minute on a link with 56 kbit/s. */
export const downloadStallMs = 120_000

/** Reports whether all data has arrived, so that the node only has to unpack the layers. */
export function isDownloaded({
  doneBytes,
  totalBytes = 0,
  isTotalPartial,
}: DownloadCount): boolean {
  return totalBytes > 0 && doneBytes >= totalBytes && isTotalPartial !== true
}

/** A progress report with one of Docker's status texts. */
export interface LayerReport {
  readonly layer?: string
  readonly status: string
  readonly currentBytes?: number
  readonly totalBytes?: number
}

/** Reads a line of the response to POST /images/create. */
export function parseLayerReport(line: JsonRecord): LayerReport {
  const detail = record(line['progressDetail'])
  return {
    layer: text(line['id']),
    status: text(line['status']),
    currentBytes: number(detail['current']),
    totalBytes: number(detail['total']),
  }
}

const pending = new Set(['Pulling fs layer', 'Waiting', 'Downloading'])
const received = new Set(['Download complete', 'Extracting', 'Pull complete', 'Already exists'])

/**
 * Returns a function that takes each report of one pull from the registry `source`. That function
 * returns the sum of all layers, or undefined if the report is not about a download.
 */
export function createLayerTally(
  source: string,
): (report: LayerReport) => DownloadCount | undefined {
  const layers = new Map<string, { doneBytes: number; totalBytes: number; isPending: boolean }>()
  return ({ layer = '', status, currentBytes = 0, totalBytes = 0 }) => {
    const known = layers.get(layer)
    if (pending.has(status)) {
      const sizeBytes = Math.max(totalBytes, known?.totalBytes ?? 0)
      layers.set(layer, { doneBytes: currentBytes, totalBytes: sizeBytes, isPending: true })
    } else if (received.has(status) && known?.isPending === true) {
      const sizeBytes = Math.max(known.doneBytes, known.totalBytes)
      layers.set(layer, { doneBytes: sizeBytes, totalBytes: sizeBytes, isPending: false })
    } else return undefined
    const all = [...layers.values()]
    return {
      source,
      sourceType: 'registry',
      doneBytes: all.reduce((sum, each) => sum + each.doneBytes, 0),
      totalBytes: all.reduce((sum, each) => sum + each.totalBytes, 0),
      // Docker states the size of a layer only when its download begins.
      isTotalPartial: all.some((each) => each.isPending && each.totalBytes === 0),
    }
  }
}
