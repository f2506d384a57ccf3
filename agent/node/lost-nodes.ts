// Lets the leader contact nodes that are down. Such a node may be dialing outdated manager
// addresses, because the leader has moved or was restored on another machine. The leader dials the
// node's last known address, and the node then opens a session itself.

import type { NodeId } from '../../core/base/id.ts'
import { hostsOf } from '../../core/dispatch/node-hosts.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { isUnexpectedlyDown } from '../../core/status/node-conditions.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeStreams } from '../peers/node-streams.ts'

export interface LostNodeCaller {
  readonly start: () => void
  /** Calls the ready nodes too, because this manager's own address has changed. */
  readonly callEveryone: () => void
  readonly close: () => void
}

const callMs = 10_000
/** The nodes that are down take turns, because hundreds of them may be switched off for months. */
const downCallsMax = 50

export function createLostNodeCaller(options: {
  readonly ownId: NodeId
  /** Returns the manager state machine while this node is a manager. */
  readonly machine: () => Pick<ManagerMachine, 'isReady' | 'view'> | undefined
  readonly streams: Pick<NodeStreams, 'call'>
  readonly clock: Pick<Clock, 'after'>
}): LostNodeCaller {
  const { ownId, streams, clock } = options
  let cancel: (() => void) | undefined
  let roundCount = 0
  const call = ({ isEveryone }: { readonly isEveryone: boolean }): void => {
    const machine = options.machine()
    const all = (machine?.isReady ? machine.view.all('node') : []).filter(({ id }) => id !== ownId)
    const down = all.filter(({ status }) => status.state === 'down')
    const from = (roundCount++ * downCallsMax) % Math.max(1, down.length)
    const inTurn = [...down.slice(from), ...down.slice(0, from)].slice(0, downCallsMax)
    const doubtful = all.filter(({ status: { state } }) => state !== 'ready' && state !== 'down')
    for (const node of isEveryone ? all : [...doubtful, ...inTurn]) {
      const { id, description } = node
      const port = description?.listenPort
      if (port === undefined) continue
      const addresses = hostsOf(node).map((host) => ({ host, port }))
      streams.call(id, addresses)
    }
  }
  const callLost = (): void => {
    call({ isEveryone: false })
    cancel = clock.after(callMs, callLost)
  }
  return {
    start: callLost,
    callEveryone: () => call({ isEveryone: true }),
    close: () => cancel?.(),
  }
}

/** Reports whether the manager is the leader and one of the nodes does not respond. */
export function isMissingNode(
  machine: Pick<ManagerMachine, 'isReady' | 'view'> | undefined,
): boolean {
  const nodes = machine?.isReady ? machine.view.all('node') : []
  return nodes.some((node) => node.status.state === 'unknown' || isUnexpectedlyDown(node))
}
