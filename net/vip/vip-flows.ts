// Computes which conntrack flows to a VIP must be deleted because their task has stopped serving or
// no longer exists.

import { containsIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { NetworkState } from '../../core/dispatch/overlay.ts'
import type { ConntrackFlow, FlowFilter } from '../linux/netlink/conntrack.ts'
import type { VipPlan } from './vip.ts'

/** The protocols that have no way to close a flow. */
const connectionless = ['udp', 'icmp', 'icmpv6'] as const

/**
 * Returns filters for the flows that must be deleted when the plan changes from `before` to `next`.
 */
export function flowsToDelete(before: VipPlan, next: VipPlan): readonly FlowFilter[] {
  const filters: FlowFilter[] = []
  for (const row of before.values()) {
    const now = next.get(row.vip)
    if (now === row) continue
    const isSame = now?.serviceId === row.serviceId
    const backends = new Set(isSame ? now.backends : [])
    const others = new Set(isSame ? now.others : [])
    for (const address of new Set([...row.backends, ...row.others])) {
      if (backends.has(address)) continue
      const flow = { originalDestination: row.vip, replySource: address }
      if (!others.has(address)) filters.push(flow)
      else if (row.backends.includes(address)) {
        filters.push(...connectionless.map((protocol) => ({ ...flow, protocol })))
      }
    }
  }
  // The flows to a new VIP are deleted. A flow that began before the VIP's NAT rule existed would
  // otherwise stay untranslated.
  for (const row of next.values()) {
    if (!before.has(row.vip)) {
      filters.push({ originalDestination: row.vip, replySource: row.vip })
    }
  }
  return filters
}

/**
 * Returns filters for the conntrack flows that an earlier run of the agent left in a container's
 * namespace and that contradict the VIP plan. There are two kinds:
 * - flows to a VIP that do not lead to one of the VIP's tasks
 * - translated flows to an address that is in the container's subnets but is no longer a VIP
 */
export function strayFlows(
  flows: readonly ConntrackFlow[],
  plan: VipPlan,
  networks: readonly NetworkState[],
): readonly FlowFilter[] {
  const subnets = networks.flatMap(({ network }) =>
    network.subnets.flatMap(({ subnet }) => parseCidr(subnet) ?? []),
  )
  const isInside = (text: string): boolean => {
    const ip = parseIp(text)
    return ip !== undefined && subnets.some((subnet) => containsIp(subnet, ip))
  }
  const isStray = ({ original, reply, protocol }: ConntrackFlow): boolean => {
    const { destination } = original
    const row = plan.get(destination)
    if (row === undefined) return reply.source !== destination && isInside(destination)
    if (row.backends.includes(reply.source)) return false
    return protocol !== tcpNumber || !row.others.includes(reply.source)
  }
  const found = new Map<string, FlowFilter>()
  for (const flow of flows.filter(isStray)) {
    const { version, protocol, original, reply } = flow
    const filter = {
      version,
      protocol,
      originalDestination: original.destination,
      replySource: reply.source,
    }
    found.set(JSON.stringify(filter), filter)
  }
  return [...found.values()]
}

const tcpNumber = 6
