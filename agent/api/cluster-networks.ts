// Lists the cluster's networks. A manager reads all networks from the store, whereas a worker knows
// only the networks that it is attached to.

import { type CodedError, hasCode } from '../../core/base/error.ts'
import { asId, type NetworkId } from '../../core/base/id.ts'
import type { NetworkState } from '../../core/dispatch/overlay.ts'
import type { Cluster } from '../../core/object/cluster.ts'
import { lanDriver, parentOption } from '../../core/object/lan.ts'
import type { Network } from '../../core/object/network.ts'
import { specsInUse } from '../../core/object/service.ts'
import { formatNetwork } from '../../core/spec/network-json.ts'
import type { View } from '../../core/store/view.ts'
import type { ClusterRequestContext } from './cluster-context.ts'
import { readKnown } from './read-view.ts'

/** A cluster network in the form that the API presents. */
export interface ClusterNetwork {
  readonly id: NetworkId
  readonly name: string
  readonly driver: string
  readonly isAttachable: boolean
  readonly createdAtMs: number
  readonly labels: Readonly<Record<string, string>>
  readonly isUsed: boolean
  readonly json: Readonly<Record<string, unknown>>
}

/** An error with one of these codes means that this node cannot read the cluster's store. */
export const noViewCodes = ['not-in-swarm', 'not-a-manager', 'locked'] as const

/**
 * Returns the cluster networks that this node knows. If the list may be out of date, `doubt` gives
 * the reason.
 */
export async function clusterNetworks(
  call: ClusterRequestContext,
): Promise<{ readonly list: readonly ClusterNetwork[]; readonly doubt?: CodedError }> {
  try {
    const { view, ...rest } = await readKnown(call)
    return { list: fromView(view), ...rest }
  } catch (error) {
    if (!hasCode(error, ...noViewCodes)) throw error
    const { backend } = call.api
    const { clusterId } = backend.state()
    const made = [...backend.overlay().networks.values()].map(fromOverlay)
    if (clusterId === undefined) return { list: made }
    const unknown = { version: 0, createdAtMs: 0, updatedAtMs: 0 }
    return { list: [...made, shownNetwork(ingressOf({ id: clusterId, ...unknown }), true)] }
  }
}

export function fromView(view: View): readonly ClusterNetwork[] {
  const used = new Set<string>()
  for (const service of view.all('service')) {
    for (const spec of specsInUse(service)) {
      for (const { target } of spec.task.networks) used.add(target)
    }
  }
  for (const { networkId } of view.all('attachment')) used.add(networkId)
  const ingress = ingressNetwork(view)
  const made = [...view.all('network')]
    .sort((a, b) => (a.id < b.id ? -1 : 1))
    .map((network) => shownNetwork(network, used.has(network.id)))
  return ingress === undefined ? made : [...made, shownNetwork(ingress, true)]
}

/**
 * Returns a placeholder for Docker's ingress network, without addresses. The placeholder exists
 * only because Docker clients expect to find that network. Skep does not need it, because every
 * node proxies published ports itself.
 */
export function ingressNetwork(view: View): Network | undefined {
  const cluster = view.cluster()
  return cluster === undefined ? undefined : ingressOf(cluster)
}

type Age = Pick<Cluster, 'id' | 'version' | 'createdAtMs' | 'updatedAtMs'>

function ingressOf({ id, version, createdAtMs, updatedAtMs }: Age): Network {
  return {
    kind: 'network',
    version,
    createdAtMs,
    updatedAtMs,
    ipam: [],
    id: asId<NetworkId>(`ingress${id}`.slice(0, id.length)),
    spec: {
      name: 'ingress',
      labels: {},
      driver: { name: 'overlay', options: {} },
      ipv6: false,
      internal: false,
      attachable: false,
      ingress: true,
      ipam: { driver: { name: 'default', options: {} }, configs: [] },
    },
  }
}

function shownNetwork(network: Network, isUsed: boolean): ClusterNetwork {
  const { id, spec, createdAtMs } = network
  return {
    id,
    name: spec.name,
    driver: spec.driver.name,
    isAttachable: spec.attachable,
    createdAtMs,
    labels: spec.labels,
    isUsed,
    json: formatNetwork(network) as ClusterNetwork['json'],
  }
}

/**
 * Converts a worker's partial record of a network to a ClusterNetwork. The network is reported as
 * in use, because the worker is attached to it.
 */
function fromOverlay({ network }: NetworkState): ClusterNetwork {
  const { id, name, vni, subnets, isInternal, isAttachable, isLocal, lan } = network
  const settings = lan && 'parent' in lan ? lan : undefined
  return shownNetwork(
    {
      kind: 'network',
      id,
      version: 0,
      createdAtMs: 0,
      updatedAtMs: 0,
      vni,
      ipam: subnets,
      spec: {
        name,
        labels: {},
        driver: {
          name: lan ? lanDriver : isLocal ? 'bridge' : 'overlay',
          options: settings ? { [parentOption]: settings.parent } : {},
        },
        ...(lan && 'configFrom' in lan && lan),
        ingress: false,
        ipv6: subnets.some(({ subnet }) => subnet.includes(':')),
        internal: isInternal,
        attachable: isAttachable,
        ipam: { driver: { name: 'default', options: {} }, configs: settings?.pools ?? [] },
      },
    },
    true,
  )
}
