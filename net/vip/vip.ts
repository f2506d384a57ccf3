// Plans how a container's namespace translates a service's virtual IP (VIP) to the address of a
// task. vip-rules.ts turns the plan into nftables rules, and vip-flows.ts selects the conntrack
// flows to delete.
//
//   packet to 10.0.1.2 --map vips--> goto of-3: random n from 0 to 2 --map backends, 10.0.1.2 . n-->
//     task's address (DNAT); the flow keeps this address even if the maps change
//   still addressed to 10.0.1.2 afterwards: no task is serving, so reject immediately
//
// A task that stops serving gets no new flows. Its TCP connections continue as long as the task
// exists. Flows of other protocols, such as UDP, have no way to close. They are therefore deleted
// immediately, and their next packet goes to another task. When the task is gone, all of its flows
// are deleted, so that a TCP client gets a reset instead of hanging.

import { formatIp, parseIp } from '../../core/base/address.ts'
import type { ServiceId } from '../../core/base/id.ts'
import { changedKeys, memoized } from '../../core/base/maps.ts'
import type { NetworkState, OverlayService } from '../../core/dispatch/overlay.ts'

/** One VIP and the tasks behind it. */
export interface VipRow {
  readonly vip: string
  readonly version: 4 | 6
  readonly serviceId: ServiceId
  /**
   * The addresses of the serving tasks. A task's index in this list is its key in the nftables map.
   */
  readonly backends: readonly string[]
  /**
   * The addresses of tasks that exist but are not serving, because they are starting or stopping.
   */
  readonly others: readonly string[]
  /** The ID of the task at each address. An address can pass from a task to its replacement. */
  readonly tasks?: ReadonlyMap<string, string>
}

/** Maps each virtual IP (VIP) to the addresses of its tasks. */
export type VipPlan = ReadonlyMap<string, VipRow>

export const noVips: VipPlan = new Map()

/**
 * The mapping of virtual IPs to tasks for one network, and the network state from which it was
 * computed. All containers on a node share this object.
 */
export interface NetworkVips {
  readonly state: NetworkState
  readonly plan: VipPlan
}

/**
 * Computes the mapping of virtual IPs (VIPs) to tasks for a network. A service's row is recomputed
 * only if the service or its tasks have changed since `before`. Other rows remain the same objects,
 * and task addresses keep their indexes. The VIP of a removed service stays and rejects traffic
 * until the service's last task is gone.
 */
export function planVips(state: NetworkState, before?: NetworkVips): NetworkVips {
  const had = before?.plan ?? noVips
  const ids =
    before === undefined ? new Set(state.services.keys()) : changedServices(before.state, state)
  if (ids.size === 0) return { state, plan: had }
  const groups = groupsOf(state, ids)
  const plan = new Map(had)
  had.forEach((row) => {
    if (!ids.has(row.serviceId)) return
    const left = state.services.has(row.serviceId) ? undefined : leftOf(row, groups)
    if (left === undefined) plan.delete(row.vip)
    else plan.set(row.vip, left)
  })
  for (const service of [...ids].flatMap((id) => state.services.get(id) ?? [])) {
    for (const { vip, version } of vipsOf(service)) {
      const { serving, others, tasks } = (groups.get(service.id) ?? noGroup)[version]
      const old = had.get(vip)
      const backends = placed(old?.backends ?? [], serving)
      const row = { vip, version, serviceId: service.id, backends, others, tasks }
      plan.set(vip, old !== undefined && isSameRow(old, row) ? old : row)
    }
  }
  return { state, plan }
}

function changedServices(before: NetworkState, after: NetworkState): ReadonlySet<ServiceId> {
  const ofEndpoints = changedKeys(before.endpoints, after.endpoints).flatMap((id) =>
    [before, after].flatMap(({ endpoints }) => {
      const { serviceId, orphanOf } = endpoints.get(id) ?? {}
      return serviceId ?? orphanOf ?? []
    }),
  )
  return new Set([...changedKeys(before.services, after.services), ...ofEndpoints])
}

/** The virtual IPs whose tasks differ between two versions of a `VipPlan`. */
export interface VipDifference {
  readonly from: VipPlan
  readonly to: VipPlan
}

/**
 * The difference is cached for each pair of old and new `VipPlan`, because many containers need the
 * same difference.
 */
const differencesFrom = memoized((before: VipPlan) =>
  memoized((next: VipPlan) => differenceOf(before, next)),
)

/**
 * Returns the virtual IPs whose tasks differ between `before` and `next`. Both lists have one
 * `VipPlan` per network, and must cover the same networks in the same order.
 */
export function vipDifference(before: readonly VipPlan[], next: readonly VipPlan[]): VipDifference {
  const parts = next.map((plan, at) => differencesFrom(before[at] ?? noVips)(plan))
  return {
    from: joinPlans(parts.map(({ from }) => from)),
    to: joinPlans(parts.map(({ to }) => to)),
  }
}

function differenceOf(before: VipPlan, next: VipPlan): VipDifference {
  const vips = changedKeys(before, next)
  const rowsOf = (plan: VipPlan): VipPlan =>
    new Map(vips.flatMap((vip) => plan.get(vip) ?? []).map((row) => [row.vip, row]))
  return { from: rowsOf(before), to: rowsOf(next) }
}

export function joinPlans(plans: readonly VipPlan[]): VipPlan {
  return new Map(plans.flatMap((plan) => [...plan]))
}

function isSameRow(a: VipRow, b: VipRow): boolean {
  return (
    a.serviceId === b.serviceId &&
    a.backends === b.backends &&
    a.others.length === b.others.length &&
    a.others.every((address, index) => address === b.others[index]) &&
    [...(a.tasks ?? [])].every(([address, id]) => b.tasks?.get(address) === id)
  )
}

function vipsOf(service: OverlayService): readonly { vip: string; version: 4 | 6 }[] {
  return service.vips.flatMap((text) => {
    const ip = parseIp(text)
    return ip === undefined ? [] : [{ vip: formatIp(ip), version: ip.version }]
  })
}

/** The addresses of a service's tasks for one IP version. */
interface Addresses {
  readonly serving: string[]
  readonly others: string[]
  readonly tasks: Map<string, string>
}
type Group = Readonly<Record<4 | 6, Addresses>>

function emptyGroup(): Group {
  const empty = (): Addresses => ({ serving: [], others: [], tasks: new Map() })
  return { 4: empty(), 6: empty() }
}

const noGroup = emptyGroup()

/** Collects the task addresses of the services in `ids`. */
function groupsOf(state: NetworkState, ids: ReadonlySet<ServiceId>): ReadonlyMap<ServiceId, Group> {
  const groups = new Map<ServiceId, Group>()
  for (const {
    id,
    orphanOf,
    serviceId = orphanOf,
    isServing,
    addresses,
  } of state.endpoints.values()) {
    if (serviceId === undefined || !ids.has(serviceId)) continue
    const group = groups.get(serviceId) ?? emptyGroup()
    groups.set(serviceId, group)
    for (const text of addresses) {
      const ip = parseIp(text)
      if (ip === undefined) continue
      const address = formatIp(ip)
      group[ip.version][isServing ? 'serving' : 'others'].push(address)
      group[ip.version].tasks.set(address, id)
    }
  }
  return groups
}

/**
 * Returns the `VipRow` that a removed service keeps while it still has tasks. Returns undefined
 * once all of its tasks are gone.
 */
function leftOf(row: VipRow, groups: ReadonlyMap<ServiceId, Group>): VipRow | undefined {
  const group = (groups.get(row.serviceId) ?? noGroup)[row.version]
  const there = new Set([...group.serving, ...group.others])
  const others = [...row.backends, ...row.others].filter((address) => there.has(address))
  return others.length === 0 ? undefined : { ...row, backends: [], others }
}

/**
 * Orders the `wanted` addresses so that those already in `places` keep their index. The gaps left
 * by removed addresses are filled with new addresses first. Any remaining gaps are filled by moving
 * addresses from the end of the list.
 */
function placed(places: readonly string[], wanted: readonly string[]): readonly string[] {
  const want = new Set(wanted)
  const kept = new Set(places.filter((address) => want.has(address)))
  const added = [...want].filter((address) => !kept.has(address))
  if (added.length === 0 && kept.size === places.length) return places
  const result: (string | undefined)[] = places.map((address) =>
    kept.has(address) ? address : added.shift(),
  )
  result.push(...added)
  for (let hole = result.indexOf(undefined); hole !== -1; hole = result.indexOf(undefined)) {
    const last = result.pop()
    if (last !== undefined) result[hole] = last
  }
  return result.filter((address) => address !== undefined)
}
