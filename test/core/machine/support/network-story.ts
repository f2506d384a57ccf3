// Creates networks and their services in a small cluster, and checks the assignments of the nodes.

import type { Test } from 'tap'
import { asId, type NetworkId, type ServiceId } from '../../../../core/base/id.ts'
import { applyOverlay, emptyOverlay, overlayOf } from '../../../../core/dispatch/overlay.ts'
import { OverlayTable } from '../../../../core/dispatch/overlay-table.ts'
import type { NetworkSpec } from '../../../../core/object/network.ts'
import type { Service, ServiceSpec } from '../../../../core/object/service.ts'
import { isEnded, type Task } from '../../../../core/object/task.ts'
import type { SmallCluster } from './small-cluster.ts'

export function networkSpec(name: string, more: Partial<NetworkSpec> = {}): NetworkSpec {
  return {
    name,
    labels: {},
    driver: { name: 'overlay', options: {} },
    ipv6: false,
    internal: false,
    attachable: false,
    ingress: false,
    ipam: { driver: { name: 'default', options: {} }, configs: [] },
    ...more,
  }
}

export function subnets(...subnets: readonly string[]): Pick<NetworkSpec, 'ipam'> {
  const configs = subnets.map((subnet) => ({ subnet }))
  return { ipam: { driver: { name: 'default', options: {} }, configs } }
}

export function makeNetwork(
  cluster: SmallCluster,
  name: string,
  more: Partial<NetworkSpec> = {},
): NetworkId {
  const { id } = cluster.submit({ type: 'network.create', spec: networkSpec(name, more) })
  return asId<NetworkId>(id)
}

export function serviceSpec(
  name: string,
  networks: readonly NetworkId[],
  options: { readonly replicas?: number; readonly image?: string } & Partial<ServiceSpec> = {},
): ServiceSpec {
  const { replicas = 1, image = 'good', ...more } = options
  return {
    name,
    labels: {},
    mode: { type: 'replicated', replicas },
    task: {
      container: { image },
      networks: networks.map((target) => ({ target })),
      forceUpdate: 0,
    },
    ...more,
  }
}

export function makeService(cluster: SmallCluster, spec: ServiceSpec): ServiceId {
  return asId<ServiceId>(cluster.submit({ type: 'service.create', spec }).id)
}

export function serviceOf(cluster: SmallCluster, id: ServiceId): Service {
  const found = cluster.view.get('service', id)
  if (found === undefined) throw new Error('no service')
  return found
}

export function update(cluster: SmallCluster, id: ServiceId, spec: ServiceSpec): void {
  const { version } = serviceOf(cluster, id)
  cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
}

export function tasks(cluster: SmallCluster, id: ServiceId): readonly Task[] {
  return [...cluster.view.tasksOfService(id)].sort((a, b) => a.slot - b.slot)
}

export function living(cluster: SmallCluster, id: ServiceId): readonly Task[] {
  return tasks(cluster, id).filter(({ status }) => !isEnded(status.state))
}

export function addresses(list: readonly Task[]): readonly string[] {
  return list.flatMap(({ networks }) => networks.flatMap((each) => each.addresses))
}

/** Checks that each node's overlay state equals the state from a new table, ignoring order. */
export function checkTold(t: Test, cluster: SmallCluster, hostnames: readonly string[]): void {
  const table = new OverlayTable(cluster.view)
  for (const hostname of hostnames) {
    const { id, overlay } = cluster.worker(hostname)
    const whole = applyOverlay(emptyOverlay, table.open(id), true)
    t.same(sorted(overlay), sorted(whole), `${hostname} has the expected overlay state`)
  }
}

function sorted(state: typeof emptyOverlay): unknown {
  const { networks, nodes } = overlayOf(state)
  const byId = (list: readonly { readonly id: string }[]): unknown =>
    [...list].sort((a, b) => (a.id < b.id ? -1 : 1))
  return {
    nodes: byId(nodes),
    networks: byId(
      networks.map((each) => ({
        ...each,
        endpoints: byId(each.endpoints),
        services: byId(each.services),
      })),
    ),
  }
}
