// A step from the plans of a container's networks to the next ones. It is worked out once for all containers that are
// on the same networks: what is left for each is the kernel's part. Pure.

import { memoized } from '../../core/base/maps.ts'
import type { FlowFilter } from '../linux/netlink/conntrack.ts'
import type { NftOperation } from '../linux/netlink/nftables.ts'
import { type VipPlan, vipDifference } from './vip.ts'
import { flowsToForget } from './vip-flows.ts'
import { vipBatch } from './vip-rules.ts'

type Plans = readonly VipPlan[]

export interface VipStep {
  readonly operations: readonly NftOperation[]
  /** To be forgotten after them. */
  readonly flows: readonly FlowFilter[]
}

/** The very same step for whoever has the same plans, in the same order. */
export function vipStep(before: Plans, next: Plans): VipStep {
  return stepsFrom(interned(before))(interned(next))
}

const stepsFrom = memoized((before: Plans) =>
  memoized((next: Plans): VipStep => {
    const { from, to } = vipDifference(before, next)
    return { operations: vipBatch(before, next), flows: flowsToForget(from, to) }
  }),
)

/** One list for all that have the same items. */
function interned(plans: Plans): Plans {
  return plans.reduce((list, plan) => extended(list)(plan), noPlans)
}

const noPlans: Plans = []
const extended = memoized((list: Plans) => memoized((plan: VipPlan): Plans => [...list, plan]))
