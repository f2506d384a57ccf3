// Remembers the nodes that the routing mesh could not reach, so that clients are sent elsewhere.
// The managers remove a dead node's tasks from the mesh, but only while they have a leader, and
// only if the node is also unreachable for them.
//
//   reachable --a connection fails--> silent --a background ping is answered--> reachable
//
// A silent node is pinged only while clients ask for it, so an idle node sends nothing.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { SilentNodes } from '../../net/balance/backend.ts'
import type { Clock } from '../base/clock.ts'

/** The pause after a ping that was not answered. */
const pauseMs = 1_000

export function createSilentNodes(options: {
  /** Rejects with `unavailable` or `timeout` if the node does not respond. */
  readonly ping: (nodeId: NodeId) => Promise<void>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
}): SilentNodes {
  const { ping, clock } = options
  /** The earliest time of each silent node's next ping. It is Infinity during a ping. */
  const pingAtMs = new Map<NodeId, number>()
  const check = async (nodeId: NodeId): Promise<void> => {
    try {
      await ping(nodeId)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      // Any other error is a response. For example, older agents reject the ping as unknown.
      if (hasCode(error, 'unavailable', 'timeout')) {
        pingAtMs.set(nodeId, clock.steadyMs() + pauseMs)
        return
      }
    }
    pingAtMs.delete(nodeId)
  }
  const startCheck = (nodeId: NodeId): void => {
    pingAtMs.set(nodeId, Infinity)
    // The caller may run in a callback of the poller, where promises make no progress.
    clock.after(0, () => void check(nodeId))
  }
  return {
    has: (nodeId) => {
      const atMs = pingAtMs.get(nodeId)
      if (atMs !== undefined && atMs <= clock.steadyMs()) startCheck(nodeId)
      return atMs !== undefined
    },
    add: (nodeId) => {
      if (!pingAtMs.has(nodeId)) startCheck(nodeId)
    },
  }
}
