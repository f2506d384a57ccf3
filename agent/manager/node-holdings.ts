// Lets any node ask the managers which of its volumes belong to services, and what only it has.
//
//   node --volume.holdings--> manager

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { NodeHoldings, OwnedVolume } from '../../core/status/volume/node-holdings.ts'
import { untilAborted } from '../../net/base/abort.ts'
import type { PeerHandlers } from '../../net/cluster/connection.ts'
import { flag, list, struct, text } from '../../net/wire/check.ts'
import { dataName } from '../../net/wire/data-messages.ts'
import { createLimit } from '../base/allowance.ts'
import { askManagers } from '../peers/ask-managers.ts'
import type { LeaderClient } from './leader-client.ts'
import type { VolumeRemovalsOptions } from './volume-removals.ts'

interface HoldingsOptions extends Omit<VolumeRemovalsOptions, 'leaderClient'> {
  readonly leaderClient: () => Pick<LeaderClient, 'read'> | undefined
}

export interface Holdings {
  /** Returns undefined if no manager answers in time, or if the managers are too old. */
  readonly ask: () => Promise<NodeHoldings | undefined>
  readonly managerHandlers: Pick<PeerHandlers, 'requests'>
}

/** A node must be able to leave a cluster whose managers are gone. */
const timeoutMs = 3_000
/** Each answer examines all services. */
const questionsOfNode = { what: 'asks for its volumes', most: 100, perMinute: 60 }
/** Far more than a node has. A longer answer counts as no answer. */
const itemsMax = 10_000
const warningCharactersMax = 100_000

const readOwned = struct<OwnedVolume>('volume', {
  name: dataName,
  service: dataName,
  isNeeded: flag,
})
const readHoldings = struct<NodeHoldings>('volume.holdings', {
  owned: list(readOwned, itemsMax),
  warnings: list(text(warningCharactersMax), itemsMax),
})

export function createHoldings(options: HoldingsOptions): Holdings {
  const { ownId, leaderClient, clock } = options
  const checkQuestions = createLimit(clock, questionsOfNode)
  const answer = async (nodeId: NodeId): Promise<NodeHoldings> => {
    const leader = leaderClient()
    if (leader === undefined)
      throw new CodedError('unavailable', 'this node is no longer a manager')
    // This module needs the scheduler, which a worker does not load.
    const { holdingsOf } = await import('../../core/status/volume/node-holdings.ts')
    return holdingsOf(await leader.read(), nodeId)
  }
  return {
    ask: async () => {
      const deadline = AbortSignal.timeout(timeoutMs)
      const asked =
        leaderClient() === undefined
          ? askManagers({ ...options, timeoutMs }, 'volume.holdings', {}).then((body) =>
              readHoldings(body),
            )
          : answer(ownId)
      try {
        return await untilAborted(asked, deadline)
      } catch (error) {
        if (error instanceof CodedError || deadline.aborted) return undefined
        throw error
      }
    },
    managerHandlers: {
      requests: {
        'volume.holdings': {
          from: ['manager', 'worker'],
          handle: async ({ nodeId }) => {
            checkQuestions(nodeId)
            return await answer(nodeId)
          },
        },
      },
    },
  }
}
