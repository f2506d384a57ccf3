// Builds a node object for this machine from local information, without contacting a manager.

import { hostname } from 'node:os'
import { asId, type NodeId } from '../../core/base/id.ts'
import type { MachineState, NodeDescription } from '../../core/object/node.ts'
import type { LocalState, OwnNode } from '../api/backend.ts'
import type { ClusterNode } from '../node/node.ts'

export function ownNode(
  state: LocalState,
  known: Partial<ReturnType<ClusterNode['own']>> & { readonly found: MachineState },
): OwnNode {
  const {
    description = undescribed(state),
    fault,
    tasks = [],
    cutOffMs,
    httpsRoutes = [],
    found,
  } = known
  const isManager = state.isManager || state.state === 'locked'
  return {
    node: {
      kind: 'node',
      id: state.nodeId ?? asId<NodeId>('self'),
      generation: 1,
      version: 0,
      createdAtMs: 0,
      updatedAtMs: 0,
      keys: { worker: new Uint8Array() },
      spec: { labels: {}, role: isManager ? 'manager' : 'worker', availability: 'active' },
      description: { ...description, ...found },
      status: {
        address: state.nodeAddress,
        ...(fault === undefined ? { state: 'ready' } : { state: 'down', message: fault }),
      },
    },
    tasks,
    cutOffMs,
    httpsRoutes,
  }
}

/**
 * Returns a placeholder description for use outside a cluster, or before the engine has responded.
 */
function undescribed({ runtime, agentVersion }: LocalState): NodeDescription {
  return {
    hostname: hostname(),
    platform: { architecture: '', os: '' },
    runtime,
    agentVersion,
    resources: { nanoCpus: 0, memoryBytes: 0, generic: [] },
    engine: { version: '', labels: {}, plugins: [] },
  }
}
