// Logs an error if this manager keeps losing its leadership. Each election is over within seconds, so
// `agent status` would otherwise report a healthy cluster between the elections.

import { incidentMs } from '../../core/base/bugs.ts'
import type { Log } from '../../core/base/log-record.ts'

/** One or two losses are normal, for example while a switch restarts. */
const lossesMin = 3
/** The losses in this period count once, because managers that boot together need several elections. */
const burstMs = 30_000

/** Returns a function that the manager calls whenever its Raft role may have changed. */
export function watchLeadership(log: Log, steadyMs: () => number): (isLeader: boolean) => void {
  let wasLeader = false
  let lostAtMs: readonly number[] = []
  return (isLeader) => {
    const isLost = wasLeader && !isLeader
    wasLeader = isLeader
    if (!isLost) return
    const nowMs = steadyMs()
    if (lostAtMs.some((atMs) => nowMs - atMs < burstMs)) return
    lostAtMs = [...lostAtMs.filter((atMs) => nowMs - atMs < incidentMs), nowMs]
    if (lostAtMs.length < lossesMin) return
    log('error', 'raft.leadership-unstable', { losses: lostAtMs.length })
  }
}
