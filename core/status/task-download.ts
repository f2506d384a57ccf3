// Describes the image download for which a task is waiting, for the API, the status and the web UI.

import { downloadStallMs, type ImageDownload, isDownloaded } from '../object/image-download.ts'
import { nodeName } from '../object/node.ts'
import { isWanted, type Task } from '../object/task.ts'
import type { View } from '../store/view.ts'
import { formatTransfer } from './transfer-progress.ts'
import { formatAge } from './wording.ts'

export interface ShownDownload extends ImageDownload {
  /** A text such as "downloading 12 MB of 200 MB from node n1 at 1.5 MB/s". */
  readonly message: string
}

/**
 * Returns the task's download with the name of the sending node in place of its ID. Returns
 * undefined if the task has no download, or if its last report is outdated.
 */
export function shownDownload(view: View, task: Task): ShownDownload | undefined {
  const { state, download } = task.status
  if (download === undefined || state !== 'preparing' || !isWanted(task)) return undefined
  if (view.get('node', task.nodeId ?? '')?.status.state !== 'ready') return undefined
  const sender = download.sourceType === 'node' ? view.get('node', download.source) : undefined
  const named = sender === undefined ? download : { ...download, source: nodeName(sender) }
  return { ...named, message: describe(named) }
}

function describe(download: ImageDownload): string {
  const { source, sourceType, doneBytes, bytesPerSecond: _, ...totals } = download
  const peer = sourceType === 'node' ? `from node ${source}` : `from ${source}`
  if (isDownloaded(download)) return `unpacking ${formatTransfer({ doneBytes }, peer)}`
  if (download.isStalled !== true) return `downloading ${formatTransfer(download, peer)}`
  const progress = formatTransfer({ doneBytes, ...totals }, peer)
  return `stalled for over ${formatAge(downloadStallMs)} after ${progress}`
}
