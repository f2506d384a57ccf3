// Tells the managers that this node's agent is stopping while its containers keep running, so that
// the managers wait for the agent to return (core/object/agent-restart.ts).

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import type { Clock } from '../base/clock.ts'

export interface RestartAnnouncement {
  readonly ownId: NodeId
  /** Identifies this run of the agent. */
  readonly incarnation: string
  /** The managers to ask, in order of preference. */
  readonly managers: readonly NodeId[]
  /** The session router of this node, if the node is a manager. */
  readonly router: { restart(nodeId: NodeId, incarnation: string): Promise<void> } | undefined
  readonly peers: Pick<Peers, 'request'>
  readonly clock: Pick<Clock, 'steadyMs' | 'sleep'>
  readonly log: Log
}

/** The time limit is long enough for the election of a leader, and delays the agent's exit. */
const announceMsMax = 3_000
/** The time limit for one manager, which leaves time to ask another manager. */
const requestMsMax = 1_500
const pauseMs = 100

/**
 * Announces the restart, and reports whether the managers have recorded it. Close the session
 * first, because a new session would end the grace period.
 */
export async function announceRestart(announcement: RestartAnnouncement): Promise<boolean> {
  const { ownId, incarnation, router, peers, clock, log } = announcement
  const deadlineMs = clock.steadyMs() + announceMsMax
  const leftMs = (): number => Math.ceil(deadlineMs - clock.steadyMs())
  const queue = announcement.managers.filter((id) => id !== ownId || router !== undefined)
  let reason = 'this node does not know of any manager'
  for (let id = queue.shift(); id !== undefined && leftMs() > 0; id = queue.shift()) {
    try {
      const timeoutMs = Math.max(1, Math.min(requestMsMax, leftMs()))
      if (id === ownId) await router?.restart(ownId, incarnation)
      else await peers.request(id, 'session.restart', { incarnation }, { timeoutMs })
      log('info', 'restart.announced', { manager: id })
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      reason = error.message
      // An older manager does not know the request, and a rejection would only be repeated.
      if (error.code === 'unimplemented' || error.code === 'failed-precondition') continue
      queue.push(id)
      await clock.sleep(pauseMs)
    }
  }
  log('warn', 'restart.not-announced', { reason })
  return false
}
