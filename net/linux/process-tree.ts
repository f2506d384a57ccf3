// Reads the scheduling state of a process and its descendants from /proc (proc(5)).

import { readdirSync, readTextIfAny } from './kernel-files.ts'

/** Limits the cost of one look at a program with very many threads. */
const threadsMax = 200

/** Reports whether a thread of the process or of a descendant is runnable or waits for a disk. */
export function isTreeBusy(root: number): boolean {
  const pids = [root]
  let threadCount = 0
  for (const pid of pids) {
    for (const thread of threadsOf(pid)) {
      if (++threadCount > threadsMax) return false
      const path = `/proc/${pid}/task/${thread}`
      if (/^State:\s+[RD]/m.test(readTextIfAny(`${path}/status`))) return true
      pids.push(...readTextIfAny(`${path}/children`).split(' ').map(Number).filter(Boolean))
    }
  }
  return false
}

function threadsOf(pid: number): readonly string[] {
  try {
    return readdirSync(`/proc/${pid}/task`)
  } catch {
    // The process has exited.
    return []
  }
}
