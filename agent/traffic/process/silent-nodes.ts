// Remembers the nodes that the routing mesh could not reach, so that clients are sent elsewhere.
// The managers remove a dead node's tasks from the mesh, but only while they have a leader, and
// only if the node is also unreachable for them.
//
//   reachable --a connection fails--> silent --a background ping is answered--> reachable
//
// A silent node is pinged only while clients ask for it, so an idle node sends nothing.

import type { NodeId } from '../../../core/base/id.ts'
import type { SilentNodes } from '../../../net/balance/backend.ts'
import type { Clock } from '../../base/clock.ts'

/** The pause after a ping that was not answered. */
const pauseMs = 1_000

export function createSilentNodes(options: {
  /** Pings the node. */
  readonly responds: (nodeId: NodeId) => Promise<boolean>
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
}): SilentNodes {
  const { responds, clock } = options
  /** The earliest time of each silent node's next ping. It is Infinity during a ping. */
  const pingAtMs = new Map<NodeId, number>()
  const check = async (nodeId: NodeId): Promise<void> => {
    if (await responds(nodeId)) pingAtMs.delete(nodeId)
    else pingAtMs.set(nodeId, clock.steadyMs() + pauseMs)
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
