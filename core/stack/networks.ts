// Plans the changes to a stack's networks. Most settings of a network are fixed, so, as in Compose, a
// changed network is replaced, and its tasks are restarted.

import { equal } from '../base/equal.ts'
import { reservedForLabel } from '../object/fixed-address.ts'
import { findLanMisfit, parentOption } from '../object/lan.ts'
import { type IpamConfig, mtuOption, type NetworkSpec } from '../object/network.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import { belongsTo } from '../object/stack.ts'
import type { View } from '../store/view.ts'
import { differences } from './differences.ts'
import type { RunningNetwork, StackState } from './state.ts'
import type { NetworkStep, PlanRefusal, StackPlan } from './steps.ts'

export function planNetworks(state: StackState, wanted: readonly NetworkSpec[]): StackPlan {
  const existing = new Map(state.networks.map((each) => [each.spec.name, each]))
  const warnings: string[] = []
  const refusals: PlanRefusal[] = []
  const steps = wanted.flatMap((spec): readonly NetworkStep[] => {
    if (state.isConfined && !belongsTo(spec, state.stack)) return []
    const network = existing.get(spec.name)
    if (network === undefined) return [{ type: 'network', action: 'create', spec }]
    const { id, obstacle } = network
    const pools = hasPools(network, spec) ? network.ipam : spec.ipam.configs
    const fixed = differences(fixedSettings(network.spec, network.ipam), fixedSettings(spec, pools))
    const details = differences(otherSettings(network.spec), otherSettings(spec))
    if (fixed.length > 0 && obstacle === undefined)
      return [{ type: 'network', action: 'replace', spec, id, details: [...fixed, ...details] }]
    if (isLocalNetwork(spec) && !isLocalNetwork(network.spec)) {
      const message = `network ${spec.name} connects all nodes, and cannot be made local because ${obstacle}: give the network another name`
      refusals.push({ service: '', place: [], message })
    } else if (fixed.length > 0) {
      warnings.push(
        `Network ${spec.name} is not changed (${fixed.join(', ')}), because ${obstacle}. To apply the change, give the network another name.`,
      )
    }
    return details.length === 0 ? [] : [{ type: 'network', action: 'update', spec, id, details }]
  })
  return { steps, warnings, refusals }
}

function fixedSettings(
  { internal, ipv6, driver }: NetworkSpec,
  pools: readonly IpamConfig[],
): object {
  return {
    Driver: driver.name,
    Internal: internal,
    EnableIPv6: ipv6,
    MTU: driver.options[mtuOption],
    Parent: driver.options[parentOption],
    IPAM: pools,
  }
}

function otherSettings({ attachable, labels }: NetworkSpec): object {
  return { Attachable: attachable, Labels: labels }
}

/** Reports whether the network has everything that the spec asks of its subnets. */
function hasPools({ spec, ipam }: RunningNetwork, wanted: NetworkSpec): boolean {
  return wanted.ipam.configs.every((pool) =>
    [...spec.ipam.configs, ...ipam].some((each) => hasPool(each, pool)),
  )
}

/** An address may stay reserved for a service that the deployment leaves out, such as one of a profile. */
function hasPool(existing: IpamConfig, wanted: IpamConfig): boolean {
  const needed = Object.entries(existing.reserved ?? {}).filter(
    ([name]) => !name.startsWith(reservedForLabel) || Object.hasOwn(wanted.reserved ?? {}, name),
  )
  const pool = { ...existing, reserved: Object.fromEntries(needed) }
  return equal({ ...pool, ...wanted }, pool)
}

/** Replacing a network stops all its tasks together, so a mistyped parent or subnet must not get that far. */
export function lanRefusals(view: View, { steps }: StackPlan): readonly PlanRefusal[] {
  return steps.flatMap((step) => {
    if (step.type !== 'network' || step.action !== 'replace') return []
    const misfit = findLanMisfit(view.all('node'), step.spec)
    const old = view.get('network', step.id)?.spec
    const isAsBefore = old !== undefined && findLanMisfit(view.all('node'), old) !== undefined
    if (misfit === undefined || (isAsBefore && !misfit.isCertain)) return []
    const message = `replacing network ${step.spec.name} would take its tasks off the LAN, because ${misfit.text}: correct its parent and its subnet, or give the network another name if they are right`
    return { service: '', place: [], message }
  })
}
