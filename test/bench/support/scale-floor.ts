// Gives the lower bound for a service change among many containers on one overlay. Each container
// has the VIP rules in its own namespace, so each namespace must be updated. A bare loop sends
// these updates from prepared batches.

import { asId, type ServiceId } from '../../../core/base/id.ts'
import { inNewNamespace } from '../../../net/linux/namespace.ts'
import { deleteFlowsBy } from '../../../net/linux/netlink/conntrack.ts'
import { NETLINK_NETFILTER, NetlinkSocket } from '../../../net/linux/netlink/netlink-socket.ts'
import { Nftables } from '../../../net/linux/netlink/nftables.ts'
import type { VipPlan, VipRow } from '../../../net/vip/vip.ts'
import { vipBatch } from '../../../net/vip/vip-rules.ts'
import { vipStep } from '../../../net/vip/vip-step.ts'
import { median } from './measurements.ts'
import { cpuMs } from './process-usage.ts'

const rounds = 9

/**
 * Returns the CPU milliseconds for removing and recreating one of this many services, each of which
 * has one container.
 */
export function bareChangeMs(services: number): number {
  const plans = plansOfChange(services)
  const steps = plans.map((plan, at) => vipStep([plan], [plans[(at + 1) % plans.length] ?? plan]))
  const sockets = Array.from({ length: services }, () =>
    inNewNamespace(() => new NetlinkSocket(NETLINK_NETFILTER)),
  )
  const first = vipBatch(undefined, plans.slice(0, 1))
  for (const socket of sockets) new Nftables(socket).run(first)
  const spent = Array.from({ length: rounds }, () => {
    const before = cpuMs(process.pid)
    for (const { operations, flows } of steps) {
      for (const socket of sockets) new Nftables(socket).run(operations)
      for (const socket of sockets) deleteFlowsBy(socket, flows)
    }
    return cpuMs(process.pid) - before
  })
  for (const socket of sockets) socket.close()
  return median(spent)
}

/**
 * Returns four states of the first service: its task serves, its task stops, its VIP is removed,
 * and its VIP returns.
 */
function plansOfChange(services: number): readonly VipPlan[] {
  const rowOf = (index: number): VipRow => ({
    vip: `10.20.0.${index + 2}`,
    version: 4,
    serviceId: asId<ServiceId>(`s${index}`),
    backends: [`10.20.1.${index + 2}`],
    others: [],
  })
  const rest = Array.from({ length: services - 1 }, (_, index) => rowOf(index + 1))
  const row = rowOf(0)
  const unserved = { ...row, backends: [], others: row.backends }
  return [[row], [unserved], [], [unserved]].map(
    (own) => new Map([...own, ...rest].map((each) => [each.vip, each])),
  )
}
