// Lets a worker ask its manager whether the `container_name` of one of its tasks means something else
// in the cluster, because a worker does not know the services and tasks of other nodes. The answer
// needs no quorum, and reveals nothing about any other name.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { isNameTaken } from '../../core/store/container-names.ts'
import type { View } from '../../core/store/view.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import type { Peers } from '../../net/cluster/peers.ts'
import { field, flag, text } from '../../net/wire/check.ts'
import { createAllowance } from '../base/allowance.ts'
import type { Clock } from '../base/clock.ts'

export interface NameServiceOptions {
  readonly peers: Pick<Peers, 'request'>
  /** Returns the cluster state, or undefined on a worker or a locked manager. */
  readonly view: () => View | undefined
  /** Returns the manager that holds this node's session. */
  readonly gateway: () => NodeId | undefined
  readonly clock: Pick<Clock, 'steadyMs'>
}

export interface NameService {
  /**
   * If the manager is unreachable or too old, its last answer applies. A name without any answer
   * counts as free, so that the scripts on a worker keep working while it is offline.
   */
  readonly isTaken: (name: string) => Promise<boolean>
  readonly handlers: Pick<PeerHandlers, 'requests'>
}

/** A request to a container waits for the answer. This allows for several slow round trips. */
const timeoutMs = 3_000
/** Questions are rate-limited for each node, because each one scans all tasks. */
const questionsOfNode = { most: 100, perMinute: 600 }
/** The number of taken names that are remembered, which exceeds the tasks of a node. */
const takenMax = 4_096
/** This is longer than the name of any service together with the name of a node. */
const nameCharactersMax = 1_024

const readName = field('question', 'name', text(nameCharactersMax))
const readIsTaken = field('answer', 'isTaken', flag)

export function createNameService({
  peers,
  view,
  gateway,
  clock,
}: NameServiceOptions): NameService {
  const mayAsk = createAllowance(clock, questionsOfNode)
  const taken = new Set<string>()
  const ask = async (manager: NodeId, name: string): Promise<void> => {
    const answer = await peers.request(manager, 'name.taken', { name }, { timeoutMs })
    if (taken.size === takenMax) taken.clear()
    if (readIsTaken(answer)) taken.add(name)
    else taken.delete(name)
  }
  return {
    isTaken: async (name) => {
      const manager = gateway()
      try {
        if (manager !== undefined) await ask(manager, name)
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
      }
      return taken.has(name)
    },
    handlers: {
      requests: {
        'name.taken': {
          from: ['manager', 'worker'],
          handle: async ({ nodeId }, body) => {
            const [name, state] = [readName(body), view()]
            if (state === undefined || !mayAsk(nodeId)) {
              throw new CodedError('unavailable', 'this node cannot look up names at the moment')
            }
            return { isTaken: isNameTaken(state, nodeId, name) }
          },
        },
      },
    },
  }
}
