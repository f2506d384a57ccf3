// Summarizes the nodes' reports on the floating addresses, and finds their problems.

import { parseIp } from '../base/address.ts'
import { supports } from '../object/agent-capability.ts'
import type { FloatingAddress, FloatingReport } from '../object/floating-address.ts'
import { type Node, nodeName } from '../object/node.ts'
import { upgradeId } from '../object/upgrade.ts'
import { trialOf } from '../object/upgrade-state.ts'
import { hasRouteTo, mayHold, satisfies } from '../spec/floating-address.ts'
import type { View } from '../store/view.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { formatNames } from './wording.ts'

/** How long an election and its report normally take. A conflict is recognized within this time. */
const electionMs = 15_000
/** How long a holder that has lost its link may still count as ready. */
const staleReportMs = 60_000

export interface FloatingStatus extends FloatingAddress {
  /** There are several holders if the candidates are not on one link. */
  readonly holders: readonly Node[]
  /** The nodes that can hold the address, including the holders. */
  readonly candidates: readonly Node[]
  /** The nodes in the subnet that satisfy the constraints but are not candidates. */
  readonly excluded: readonly { readonly node: Node; readonly reason: string }[]
  /** The MAC address of a machine outside the cluster that answers for the address. */
  readonly conflictMac: string | undefined
}

/** Returns the status of each address. `nodes` may have newer reports than the view. */
export function floatingStatuses(view: View, nodes?: readonly Node[]): readonly FloatingStatus[] {
  return (view.cluster()?.floatingAddresses ?? []).map((entry) => {
    const { address, constraints } = entry
    const ip = parseIp(address)
    const rows = (nodes ?? view.all('node'))
      .filter((node) => satisfies(node, entry))
      .map((node) => ({ node, report: reportOf(node, address) }))
      .filter(({ node, report }) => report !== undefined || (ip && hasRouteTo(node, ip)))
      .map(({ node, report }) => ({ node, report, reason: whyExcluded(node, entry, report) }))
      .sort((a, b) => (nodeName(a.node) < nodeName(b.node) ? -1 : 1))
    const able = rows.filter(({ reason, report }) => reason === undefined && report !== undefined)
    return {
      address,
      constraints,
      holders: able.filter(({ report }) => report?.state === 'holding').map(({ node }) => node),
      candidates: able.map(({ node }) => node),
      excluded: rows.flatMap(({ node, reason }) => (reason === undefined ? [] : { node, reason })),
      conflictMac: able.find(({ report }) => report?.state === 'conflict')?.report?.detail,
    }
  })
}

/** Returns the addresses that a node holds according to its own report. */
export function heldAddresses({ status, description }: Node): readonly string[] {
  const reports = status.state === 'down' ? [] : (description?.floating ?? [])
  return reports.filter(({ state }) => state === 'holding').map(({ address }) => address)
}

function reportOf({ description }: Node, address: string): FloatingReport | undefined {
  return description?.floating?.find((each) => each.address === address)
}

function whyExcluded(
  node: Node,
  entry: FloatingAddress,
  report: FloatingReport | undefined,
): string | undefined {
  if (!supports(node, 'floating-holder')) return 'its agent is too old and must be upgraded'
  if (!mayHold(node, entry)) return 'it is drained'
  if (report?.state === 'unable') return report.detail ?? 'it cannot serve clients'
  return node.status.state === 'down' ? 'it is down' : undefined
}

/** Explains in one sentence for each reason why nodes are not candidates. */
export function explainExclusions({ address, excluded }: FloatingStatus): readonly string[] {
  return [...Map.groupBy(excluded, ({ reason }) => reason)].map(([reason, rows]) => {
    const names = formatNames(rows.map(({ node }) => nodeName(node)))
    return rows.length === 1
      ? `${names} cannot hold ${address}, because ${reason}.`
      : `${names} cannot hold ${address}, each because ${reason}.`
  })
}

/**
 * Returns the statuses without the holders that have fallen silent and have a successor. Such a node
 * still counts as ready, for minutes if it is on trial in an upgrade.
 */
function currentStatuses(view: View, context: StatusContext): readonly FloatingStatus[] {
  const { silentManagers, leaderReport } = context
  const upgrade = view.get('upgrade', upgradeId)
  const mayBeGone = ({ id }: Node): boolean =>
    trialOf(upgrade, id) !== undefined ||
    silentManagers?.has(id) === true ||
    (leaderReport?.type === 'report' && leaderReport.awaitedIds.includes(id))
  return floatingStatuses(view).map((status) => {
    const holders = status.holders.filter((node) => !mayBeGone(node))
    return holders.length === 0 ? status : { ...status, holders }
  })
}

/** Without a leader, the reports are out of date, and the election continues regardless. */
export function findFloatingConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  if (context.leaderlessSinceMs !== undefined) return []
  return currentStatuses(view, context).flatMap((status) => {
    const { address, candidates, excluded } = status
    const nodes = [...candidates, ...excluded.map(({ node }) => node)]
    const times = (nodes.length === 0 ? view.all('node') : nodes).map((node) => node.updatedAtMs)
    const sinceMs = Math.max(...times)
    const problem = problemOf(status, context.nowMs - sinceMs)
    if (problem === undefined) return []
    const { expectedMs, ...texts } = problem
    return {
      id: `address:${address}`,
      kind: 'address',
      subject: address,
      sinceMs,
      follows: [],
      ...texts,
      ...(expectedMs === undefined ? {} : { expectedUntilMs: sinceMs + expectedMs }),
    }
  })
}

type Problem = Pick<FoundCondition, 'title' | 'message' | 'help' | 'isUrgent'> & {
  readonly expectedMs?: number
}

function problemOf(status: FloatingStatus, ageMs: number): Problem | undefined {
  const { address, holders, candidates, conflictMac } = status
  const remove = `"agent address rm ${address}"`
  if (conflictMac !== undefined) {
    return {
      title: `${address} is in use by another machine`,
      message: `${address} is in use by a machine with the MAC address ${conflictMac}, so its clients do not reach the cluster.`,
      help: `Give that machine another address, and exclude ${address} from the range of the DHCP server. A node takes the address as soon as it is free.`,
      isUrgent: true,
    }
  }
  if (candidates.length === 0) {
    const reasons = explainExclusions(status).slice(0, 3)
    const why = reasons.join(' ') || 'No node in its subnet satisfies its constraints.'
    return {
      title: `${address} has no candidate`,
      message: `${address} is unreachable, because no node can hold this floating address. ${why}`,
      help: `Make a node in the subnet available, or remove the address with ${remove}.`,
      isUrgent: true,
    }
  }
  if (holders.length === 0) {
    return {
      title: `${address} has no holder`,
      message: `${address} is not held by any reachable node.`,
      help: `A node that has lost its managers may still hold the address. Otherwise, run "agent node logs NODE" for ${formatNames(candidates.map(nodeName))} to see why no candidate takes it.`,
      isUrgent: true,
      expectedMs: electionMs,
    }
  }
  if (holders.length === 1) return undefined
  if (ageMs < staleReportMs) {
    return {
      title: `${address} is changing its holder`,
      message: `${address} is changing its holder. The reports of ${formatNames(holders.map(nodeName))} do not agree yet.`,
      isUrgent: false,
      expectedMs: staleReportMs,
    }
  }
  return {
    title: `${address} has several holders`,
    message: `${address} is held by ${formatNames(holders.map(nodeName))}, because these nodes do not receive each other's ARP or neighbor discovery packets.`,
    help: `Repair the link between the nodes. If they are at different sites, run ${remove} and add the address again with a constraint that selects one site.`,
    isUrgent: false,
  }
}

/** Names the holder of each address, and the nodes whose agents are too old to be candidates. */
export function floatingNotes(view: View, context: StatusContext): readonly string[] {
  const { alone, leaderlessSinceMs } = context
  if (alone?.type === 'locked') {
    return view
      .all('node')
      .flatMap(({ description }) => description?.floating?.map(lockedNote) ?? [])
  }
  return currentStatuses(view, context).flatMap((status) => {
    const { address, holders, excluded } = status
    const misuses = advertiserNotes(view, address)
    if (holders.length !== 1) return misuses
    const verb = leaderlessSinceMs === undefined ? 'is' : 'was last'
    const old = excluded.filter(({ node }) => !supports(node, 'floating-holder'))
    return [
      `The floating address ${address} ${verb} held by ${formatNames(holders.map(nodeName))}.`,
      ...explainExclusions({ ...status, excluded: old }),
      ...misuses,
    ]
  })
}

/** `address add` refuses the address of a node, but a node may join with a floating address later. */
function advertiserNotes(view: View, address: string): readonly string[] {
  return view
    .all('node')
    .filter(({ status }) => status.address === address)
    .map(
      (node) =>
        `${nodeName(node)} advertises the floating address ${address}, so other nodes may be unable to reach it. Give the node its own --advertise-addr.`,
    )
}

/** A locked manager knows only its own part in the election. */
function lockedNote({ address, state, detail }: FloatingReport): string {
  switch (state) {
    case 'holding':
      return `This node holds the floating address ${address}, but cannot serve HTTPS while it is locked.`
    case 'standby':
      return `This node takes the floating address ${address} if no other node holds it.`
    case 'conflict':
      return `The floating address ${address} is in use by a machine with the MAC address ${detail}.`
    case 'unable':
      return `This node cannot hold the floating address ${address}, because ${detail}.`
  }
}
