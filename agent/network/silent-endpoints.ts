// Takes the tasks of unreachable nodes out of the virtual IPs and DNS names on this node. The
// managers do the same for a node that is down, but only while they have a leader, and only if they
// cannot reach that node either.
//
// The data plane decides which nodes are silent (net/overlay/path-manager.ts). A task on a silent
// node is treated like a task that is not serving, so its TCP connections stay open. A service whose
// serving tasks are all on silent nodes keeps them, because a connection that waits for the node may
// still succeed, whereas a rejected connection cannot.

import type { NodeId } from '../../core/base/id.ts'
import { memoized } from '../../core/base/maps.ts'
import type { NetworkState, OverlayEndpoint, OverlayState } from '../../core/dispatch/overlay.ts'

export class SilentEndpoints {
  readonly #nodeIds = new Set<NodeId>()
  /** The results are cached, because the callers find changes by comparing objects by identity. */
  #filterNetwork = filterFor(this.#nodeIds)

  set(nodeId: NodeId, isSilent: boolean): void {
    if (isSilent) this.#nodeIds.add(nodeId)
    else this.#nodeIds.delete(nodeId)
    this.#filterNetwork = filterFor(this.#nodeIds)
  }

  /** Returns the state in which the tasks on silent nodes are not serving. */
  filter(state: OverlayState): OverlayState {
    if (this.#nodeIds.size === 0) return state
    const networks = [...state.networks].map(
      ([id, each]) => [id, this.#filterNetwork(each)] as const,
    )
    return { ...state, networks: new Map(networks) }
  }
}

function filterFor(silentIds: ReadonlySet<NodeId>): (network: NetworkState) => NetworkState {
  return memoized((network: NetworkState) => {
    const serving = [...network.endpoints.values()].filter(({ isServing }) => isServing)
    const reachableServiceIds = new Set(
      serving.flatMap(({ nodeId, serviceId }) => (silentIds.has(nodeId) ? [] : (serviceId ?? []))),
    )
    const avoided = serving.filter(
      ({ nodeId, serviceId }) =>
        silentIds.has(nodeId) && serviceId !== undefined && reachableServiceIds.has(serviceId),
    )
    if (avoided.length === 0) return network
    const endpoints = new Map(network.endpoints)
    for (const endpoint of avoided) endpoints.set(endpoint.id, notServing(endpoint))
    return { ...network, endpoints }
  })
}

const notServing = memoized((endpoint: OverlayEndpoint) => ({ ...endpoint, isServing: false }))
