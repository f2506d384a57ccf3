// Adds up the progress that Docker and the built-in runtime report for each layer of a pull.

import { type JsonRecord, number, record, text } from '../base/loose-json.ts'
import type { DownloadCount } from '../object/image-download.ts'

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
