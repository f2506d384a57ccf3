// Reports to the managers that a user has removed a volume through a node's own socket (`docker
// volume rm`). The data was deleted on purpose, so tasks that use the volume no longer have to run
// on that node. It is harmless if a report is lost, because the node also remembers the removal and
// creates a new volume for the next task.
//
//   node --volume.remove--> manager --command--> leader

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, text } from '../../net/wire/check.ts'
import { createLimit } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'
import { askManagers } from '../peers/ask-managers.ts'
import type { LeaderClient } from './leader-client.ts'

export interface VolumeRemovalsOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'peer'>
  readonly managers: () => readonly NodeId[]
  /** Returns this node's leader client, or undefined if this node is not a manager. */
  readonly leaderClient: () => Pick<LeaderClient, 'submit'> | undefined
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface VolumeRemovals {
  /**
   * Reports the removal of a volume. Throws `not-found` if no task has used the volume on this
   * node, and `conflict` while a task uses the volume. It can also throw `unavailable` or
   * `no-leader`.
   */
  readonly remove: (name: string) => Promise<void>
  /** The requests that a manager handles for other nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

const timeoutMs = 5_000
const nameMax = 256
/** Removals are rate-limited for each node, because each one adds a log entry. */
const removalsOfNode = { what: 'removes volumes', most: 1_000, perMinute: 600 }

const readVolumeName = field('volume.remove', 'name', text(nameMax))

export function createVolumeRemovals(options: VolumeRemovalsOptions): VolumeRemovals {
  const { ownId, leaderClient, clock } = options
  const checkRemovals = createLimit(clock, removalsOfNode)
  return {
    remove: async (name) => {
      const leader = leaderClient()
      if (leader === undefined)
        await askManagers({ ...options, timeoutMs }, 'volume.remove', { name })
      else await leader.submit({ type: 'volume.remove', name, nodeId: ownId })
    },
    managerHandlers: {
      requests: {
        'volume.remove': {
          from: ['manager', 'worker'],
          handle: async ({ nodeId }, body) => {
            checkRemovals(nodeId)
            const name = readVolumeName(body)
            const leader = leaderClient()
            if (leader === undefined) {
              throw new CodedError('unavailable', 'this node is no longer a manager')
            }
            await leader.submit({ type: 'volume.remove', name, nodeId })
            return {}
          },
        },
      },
    },
  }
}
