// Volume removals: who removes a volume on a node's own socket (docker volume rm) gives up what it held. The managers
// hear of it, so that its tasks need not go to that node any more. Whoever is not heard loses nothing: the node itself
// remembers it, and makes the volume anew for the next task that comes.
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
  /** This node's own client of the leader, while it is a manager. */
  readonly leaderClient: () => Pick<LeaderClient, 'submit'> | undefined
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface VolumeRemovals {
  /** Throws not-found for a volume that no task has had here, conflict while one has it; unavailable, no-leader. */
  readonly remove: (name: string) => Promise<void>
  /** What a manager answers nodes. */
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

const timeoutMs = 5_000
const nameMax = 256
/** Of one node: each is an entry in the log. */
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
              throw new CodedError('unavailable', 'this node is no manager any more')
            }
            await leader.submit({ type: 'volume.remove', name, nodeId })
            return {}
          },
        },
      },
    },
  }
}
