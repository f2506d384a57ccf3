// VIPs: how one container's namespace turns a service's address into the address of a task. Here is the plan
// out of the networks' state; vip-rules.ts makes nftables' rules of it, vip-flows.ts says what conntrack
// forgets. Pure.
//
//   packet to 10.0.1.2 --map vips--> goto of-3: a number n of 0..2 --map backends, 10.0.1.2 . n-->
//     task's address (DNAT); the flow keeps it, whatever the maps say later
//   still addressed to 10.0.1.2 behind that: no task serves; refused at once, so nobody hangs
//
// A task that stops serving gets no new flow. Its TCP connections live on while it is there; its
// other flows know no end, so they are forgotten at once and their next packet chooses anew. When
// it is gone, so are all its flows, and a TCP client gets a reset instead of nothing.

import { formatIp, parseIp } from '../../core/base/address.ts'
import type { ServiceId } from '../../core/base/id.ts'
import { changedKeys, memoized } from '../../core/base/maps.ts'
import type { NetworkState, OverlayService } from '../../core/dispatch/overlay.ts'

/** One VIP. */
export interface VipRow {
  readonly vip: string
  readonly version: 4 | 6
  readonly serviceId: ServiceId
  /** Addresses of serving tasks; the place of each is its number in the map. */
  readonly backends: readonly string[]
  /** Addresses of tasks that serve no longer, or not yet, and are still there. */
  readonly others: readonly string[]
}

/** VIP -> row. */
export type VipPlan = ReadonlyMap<string, VipRow>

export const noVips: VipPlan = new Map()

/** The VIPs of one network, and the state that they are made of. All containers of a node share them. */
export interface NetworkVips {
  readonly state: NetworkState
  readonly plan: VipPlan
}

/**
 * The VIPs of a network. Only services that have changed since `before`, or whose tasks have, are looked at; other
 * rows are the same objects, and backends keep their places. A VIP whose service is gone stays, refusing, while a task
 * of it is there.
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
      const { serving, others } = (groups.get(service.id) ?? noGroup)[version]
      const old = had.get(vip)
      const backends = placed(old?.backends ?? [], serving)
      const row = { vip, version, serviceId: service.id, backends, others }
      plan.set(vip, old !== undefined && isSameRow(old, row) ? old : row)
    }
  }
  return { state, plan }
}

function changedServices(before: NetworkState, after: NetworkState): ReadonlySet<ServiceId> {
  const ofEndpoints = changedKeys(before.endpoints, after.endpoints).flatMap((id) =>
    [before, after].flatMap(({ endpoints }) => endpoints.get(id)?.serviceId ?? []),
  )
  return new Set([...changedKeys(before.services, after.services), ...ofEndpoints])
}

/** Of two plans, the rows in which they differ. */
export interface VipDifference {
  readonly from: VipPlan
  readonly to: VipPlan
}

/** By the earlier plan, then the later: one container after the other asks for the same. */
const differencesFrom = memoized((before: VipPlan) =>
  memoized((next: VipPlan) => differenceOf(before, next)),
)

/** From the plans of a container's networks to the next ones, of the same networks in the same order. */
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
    a.others.every((address, index) => address === b.others[index])
  )
}

function vipsOf(service: OverlayService): readonly { vip: string; version: 4 | 6 }[] {
  return service.vips.flatMap((text) => {
    const ip = parseIp(text)
    return ip === undefined ? [] : [{ vip: formatIp(ip), version: ip.version }]
  })
}

/** The addresses of a service's tasks, by version. */
interface Addresses {
  readonly serving: readonly string[]
  readonly others: readonly string[]
}
type Group = Readonly<Record<4 | 6, Addresses>>

const noGroup: Group = { 4: { serving: [], others: [] }, 6: { serving: [], others: [] } }

/** Of these services. */
function groupsOf(state: NetworkState, ids: ReadonlySet<ServiceId>): ReadonlyMap<ServiceId, Group> {
  const groups = new Map<
    ServiceId,
    Record<4 | 6, { readonly serving: string[]; readonly others: string[] }>
  >()
  for (const { serviceId, isServing, addresses } of state.endpoints.values()) {
    if (serviceId === undefined || !ids.has(serviceId)) continue
    const group = groups.get(serviceId) ?? {
      4: { serving: [], others: [] },
      6: { serving: [], others: [] },
    }
    groups.set(serviceId, group)
    for (const text of addresses) {
      const ip = parseIp(text)
      if (ip !== undefined) group[ip.version][isServing ? 'serving' : 'others'].push(formatIp(ip))
    }
  }
  return groups
}

/** The row of a service that the network no longer has; undefined once its tasks are gone too. */
function leftOf(row: VipRow, groups: ReadonlyMap<ServiceId, Group>): VipRow | undefined {
  const group = (groups.get(row.serviceId) ?? noGroup)[row.version]
  const there = new Set([...group.serving, ...group.others])
  const others = [...row.backends, ...row.others].filter((address) => there.has(address))
  return others.length === 0 ? undefined : { ...row, backends: [], others }
}

/** The wanted ones, each at the place that it had; holes are filled with new ones, then the last. */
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
