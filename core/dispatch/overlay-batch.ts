// Collects the starts of a large service's tasks, so that the nodes receive them together. Every start
// changes the overlay and the routing mesh of every node, so a global service on 100 nodes would
// otherwise cause 10,000 messages, each of which a node applies to its kernel and writes to its disk.
//
// The delay only keeps clients on the service's other tasks for a little longer. New addresses, stopping
// tasks and the first tasks of a service are never delayed.

import { endpointMac } from '../allocate/mac.ts'
import { plainAddress } from '../base/address.ts'
import { equal } from '../base/equal.ts'
import { isLocalNetwork, scopeLabel } from '../object/node-scope.ts'
import { isEnded, isUp, type Task } from '../object/task.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

/** In a cluster of up to this many nodes, and for this many tasks of a service, nothing is delayed. */
export const undelayedMax = 10
/** The delay grows with the cluster, so that the leader sends about 10 such messages a second. */
const delayOfNodeMs = 100
const delayMsMax = 10_000

export class StartBatch {
  /** The time at which `take` must be called again, or Infinity if nothing is delayed. */
  wakeAtMs = Infinity
  readonly #view: View
  readonly #delayed: Applied[] = []

  constructor(view: View) {
    this.#view = view
  }

  /**
   * Returns the changes that the overlay and the mesh should follow now. Both read a changed task from
   * the view, so a delayed change cannot bring back an older state.
   */
  take(applied: readonly Applied[], nodeCount: number, nowMs: number): readonly Applied[] {
    // The started tasks may be the replacements of one that stops.
    if (nodeCount <= undelayedMax || nowMs >= this.wakeAtMs || applied.some(isStop)) {
      this.wakeAtMs = Infinity
      return [...this.#delayed.splice(0), ...applied]
    }
    const starts = new Map(
      applied.flatMap((change) => {
        const task = startedTask(change)
        return task === undefined || isLocal(this.#view, task) ? [] : [[change, task] as const]
      }),
    )
    const delayed = new Set<Applied>()
    for (const [serviceId, group] of Map.groupBy(starts, ([, task]) => task.serviceId)) {
      const needed = undelayedMax + group.length
      const serving = this.#view.tasksOfService(serviceId).values().filter(isUp).take(needed)
      if (serving.toArray().length === needed) for (const [change] of group) delayed.add(change)
    }
    if (delayed.size === 0) return applied
    this.#delayed.push(...delayed)
    this.wakeAtMs = Math.min(this.wakeAtMs, nowMs + Math.min(delayMsMax, nodeCount * delayOfNodeMs))
    return applied.filter((change) => !delayed.has(change))
  }
}

function isStop({ before, after }: Applied): boolean {
  return before?.kind === 'task' && isUp(before) && !(after?.kind === 'task' && isUp(after))
}

/** Returns the task if it has begun to serve at an endpoint that the nodes already know. */
function startedTask({ before, after }: Applied): Task | undefined {
  if (before?.kind !== 'task' || after?.kind !== 'task') return undefined
  const isStart = isUp(after) && !isUp(before) && !isEnded(before.status.state)
  const isKnown = before.desiredState === after.desiredState && before.nodeId === after.nodeId
  return isStart && isKnown && equal(macsOf(before), macsOf(after)) ? after : undefined
}

function macsOf({ networks, status }: Task): readonly string[] {
  return networks.map(({ networkId, addresses }) =>
    endpointMac(
      { addresses: addresses.map(plainAddress), subnets: addresses },
      status.endpoints?.find((each) => each.networkId === networkId)?.mac,
    ),
  )
}

/** No other node learns of a task whose ports and networks are local, so a delay would save nothing. */
function isLocal(view: View, { networks, serviceLabels }: Task): boolean {
  if (serviceLabels[scopeLabel] !== 'node') return false
  return networks.every(({ networkId }) => {
    const network = view.get('network', networkId)
    return network !== undefined && isLocalNetwork(network.spec)
  })
}
