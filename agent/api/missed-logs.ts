// Collects the nodes whose logs are missing from a stream. All nodes that are down are found together,
// and they share one warning.

import type { NodeId } from '../../core/base/id.ts'
import type { UnavailableLog } from './backend.ts'

export interface MissedLogs {
  /** Ignores a node that has been added before. */
  readonly add: (missed: UnavailableLog) => void
  /** Reports the remaining nodes. Call it before the response ends. */
  readonly close: () => void
}

export function collectMissedLogs(warn: (missed: readonly UnavailableLog[]) => void): MissedLogs {
  const known = new Set<NodeId>()
  const waiting: UnavailableLog[] = []
  let isClosed = false
  const flush = (): void => {
    if (waiting.length > 0) warn(waiting.splice(0))
  }
  return {
    add: (missed) => {
      if (isClosed || known.has(missed.nodeId)) return
      known.add(missed.nodeId)
      if (waiting.push(missed) === 1) setImmediate(flush)
    },
    close: () => {
      isClosed = true
      flush()
    },
  }
}
