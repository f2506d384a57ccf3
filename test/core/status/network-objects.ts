// Builds networks, and nodes with addresses and routes, for tests of subnets and their collisions.

import { asId, type NetworkId } from '../../../core/base/id.ts'
import type { Labels } from '../../../core/object/meta.ts'
import type { Network } from '../../../core/object/network.ts'
import type { NetworkDescription, Node, NodeRole, NodeRoute } from '../../../core/object/node.ts'
import { manager, worker } from './objects.ts'

export function network(name: string, subnets: readonly string[], labels: Labels = {}): Network {
  const ipam = subnets.map((subnet) => ({ subnet, gateway: subnet.replace(/0?\/\d+$/, '1') }))
  return {
    kind: 'network',
    id: asId<NetworkId>(name),
    version: 1,
    createdAtMs: 0,
    updatedAtMs: 0,
    spec: {
      name,
      labels,
      driver: { name: 'overlay', options: {} },
      ipv6: false,
      internal: false,
      attachable: true,
      ingress: false,
      ipam: { driver: { name: 'default', options: {} }, configs: [] },
    },
    ipam,
    vni: 4_097,
  }
}

export function routes(...destinations: readonly string[]): readonly NodeRoute[] {
  return destinations.map((destination) => ({ destination, interface: 'tun0' }))
}

/** `observed` is the address from which the node's session has connected. */
export function nodeWith(
  name: string,
  role: NodeRole,
  facts: Partial<NetworkDescription> & { readonly observed?: string } = {},
): Node {
  const { observed = '203.0.113.9', ...known } = facts
  const described = { addresses: [], routes: [], port: 2377, hasAes: true, missing: [], ...known }
  const plan = {
    status: { state: 'ready', address: observed },
    says: { network: described },
  } as const
  return role === 'manager' ? manager(name, plan) : worker(name, plan)
}
