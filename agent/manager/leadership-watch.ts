// Logs an error if this manager keeps losing its leadership. Each election is over within seconds, so
// `agent status` would otherwise report a healthy cluster between the elections.

import { incidentMs } from '../../core/base/bugs.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Raft } from '../../core/raft/types.ts'

/** One or two losses are normal, for example while a switch restarts. */
const lossesMin = 3
/** The losses in this period count once, because managers that boot together need several elections. */
const burstMs = 30_000

/** Returns a function that the manager calls whenever its Raft role may have changed. */
export function watchLeadership(
  log: Log,
  steadyMs: () => number,
): (raft: Pick<Raft, 'role' | 'term' | 'handedOverTerm'>) => void {
  let ledTerm: number | undefined
  let lostAtMs: readonly number[] = []
  return ({ role, term, handedOverTerm }) => {
    // A handover, as after a drain or during an upgrade, is intended.
    const isLost = role !== 'leader' && ledTerm !== undefined && ledTerm !== handedOverTerm
    ledTerm = role === 'leader' ? term : undefined
    if (!isLost) return
    const nowMs = steadyMs()
    if (lostAtMs.some((atMs) => nowMs - atMs < burstMs)) return
    lostAtMs = [...lostAtMs.filter((atMs) => nowMs - atMs < incidentMs), nowMs]
    if (lostAtMs.length < lossesMin) return
    log('error', 'raft.leadership-unstable', { losses: lostAtMs.length })
  }
}
