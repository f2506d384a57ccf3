// Computes the changes (a "step") that update the virtual IP (VIP) rules of a container. Each
// network has a VIP plan, which maps its VIPs to tasks. A step leads from the current plans of the
// container's networks to the next plans. The result is cached, so that all containers on the same
// networks share one computation.

import { memoized } from '../../core/base/maps.ts'
import type { FlowFilter } from '../linux/netlink/conntrack.ts'
import type { NftOperation } from '../linux/netlink/nftables.ts'
import { type VipPlan, vipDifference } from './vip.ts'
import { flowsToDelete } from './vip-flows.ts'
import { vipBatch } from './vip-rules.ts'

type Plans = readonly VipPlan[]

export interface VipStep {
  readonly operations: readonly NftOperation[]
  /** The conntrack flows to delete after the operations have been applied. */
  readonly flows: readonly FlowFilter[]
}

/**
 * Returns the changes that update a container's virtual IP rules from `before` to `next`. The
 * result is cached, so equal arguments in the same order give the same object.
 */
export function vipStep(before: Plans, next: Plans): VipStep {
  return stepsFrom(interned(before))(interned(next))
}

const stepsFrom = memoized((before: Plans) =>
  memoized((next: Plans): VipStep => {
    const { from, to } = vipDifference(before, next)
    return { operations: vipBatch(before, next), flows: flowsToDelete(from, to) }
  }),
)

/**
 * Returns one canonical array for all arrays with the same items, so that the array can be a cache
 * key.
 */
function interned(plans: Plans): Plans {
  return plans.reduce((list, plan) => extended(list)(plan), noPlans)
}

const noPlans: Plans = []
const extended = memoized((list: Plans) => memoized((plan: VipPlan): Plans => [...list, plan]))
