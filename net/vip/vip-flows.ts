// VIPs and conntrack: which flows must be forgotten, because their task serves no longer or is gone. Pure.

import { containsIp, parseCidr, parseIp } from '../../core/base/address.ts'
import type { NetworkState } from '../../core/dispatch/overlay.ts'
import type { ConntrackFlow, FlowFilter } from '../linux/netlink/conntrack.ts'
import type { VipPlan } from './vip.ts'

/** Protocols whose flows know no end. */
const endless = ['udp', 'icmp', 'icmpv6'] as const

/** The flows that must not outlive the step from one plan to the next. */
export function flowsToForget(before: VipPlan, next: VipPlan): readonly FlowFilter[] {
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
        filters.push(...endless.map((protocol) => ({ ...flow, protocol })))
      }
    }
  }
  // What was sent to the VIP before there was a map would go on as it began.
  for (const row of next.values()) {
    if (!before.has(row.vip)) {
      filters.push({ originalDestination: row.vip, replySource: row.vip })
    }
  }
  return filters
}

/**
 * The flows that an earlier agent has left in a container's namespace and that the plan does not
 * bear: to a VIP and rewritten to nobody, or to who is no task of it; or rewritten from an address
 * of the container's subnets that is no VIP any more.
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
