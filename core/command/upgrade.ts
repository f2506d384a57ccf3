// Implements the commands that start, resume, cancel and roll back an upgrade of the agents.
//
// No command interrupts a trial that is still on time. The nodes finish their turns first, so that
// the limits of a batch hold and a rollback knows every node that has the new file.

import { unreachable } from '../base/assert.ts'
import { defined } from '../base/defined.ts'
import { CodedError } from '../base/error.ts'
import { formatDuration, nsPerMs } from '../base/time.ts'
import { passedWorkers } from '../control/upgrade/upgrade-batch.ts'
import { fileLevelFault, manualProcedure, planOf } from '../control/upgrade/upgrade-plan.ts'
import { supports } from '../object/agent-capability.ts'
import type { AgentFile } from '../object/agent-file.ts'
import { type Node, nodeName } from '../object/node.ts'
import {
  isOnTrial,
  monitorMsDefault,
  monitorMsMax,
  type Upgrade,
  type UpgradeChange,
  type UpgradeStart,
  upgradeId,
} from '../object/upgrade.ts'
import { dropTurn, packUpgrade, type UpgradeState, unpackUpgrade } from '../object/upgrade-state.ts'
import type { Draft } from '../store/draft.ts'
import type { View } from '../store/view.ts'
import type { Command, CommandAnswer } from './command.ts'

export function changeUpgrade(
  draft: Draft,
  { change }: Extract<Command, { type: 'upgrade.change' }>,
): CommandAnswer {
  const { isUrgent: was, ...upgrade } = changedUpgrade(draft, change)
  const isUrgent = change.isUrgent ?? (change.type === 'resume' ? was : undefined)
  draft.put<Upgrade>(packUpgrade({ ...upgrade, ...defined({ isUrgent }) }))
  return { id: upgradeId, warnings: [] }
}

/** Returns the upgrade after the change. Throws if the change is not possible. */
export function changedUpgrade(view: View, change: UpgradeChange): UpgradeState {
  if (change.type !== 'cancel') checkMonitor(change.monitorMs)
  const stored = view.get('upgrade', upgradeId)
  const upgrade = stored && unpackUpgrade(stored)
  if (change.type === 'start') return started(view, upgrade, change)
  if (upgrade === undefined) {
    throw refusal(
      'the cluster has never been upgraded with this command; start an upgrade with "agent upgrade FILE"',
    )
  }
  switch (change.type) {
    case 'resume':
      return resumed(view, upgrade, change)
    case 'rollback':
      return rolledBack(view, upgrade, change.monitorMs)
    case 'cancel':
      return { ...released(upgrade), files: [], isCancelled: true }
    default:
      return unreachable(change)
  }
}

function started(view: View, last: UpgradeState | undefined, start: UpgradeStart): UpgradeState {
  const { files, nodeIds, monitorMs = monitorMsDefault } = start
  checkManagers(view)
  const nodes = view.all('node').filter(({ id }) => nodeIds?.includes(id) ?? true)
  checkFiles(view, files, nodes)
  const next = successor(view, last)
  // The nodes that got one of these files earlier, for example with --node, are part of this upgrade.
  const replacements = Object.entries(next.replacements).map(([id, record]) => {
    const isSame = files.some(({ sha256 }) => sha256 === record.sha256)
    return [id, isSame ? { ...record, serial: next.serial } : record] as const
  })
  const plain = {
    ...next,
    files,
    monitorMs,
    ...defined({ nodeIds }),
    replacements: Object.fromEntries(replacements),
  }
  const newer = nodes.filter((node) => planOf(view, plain, node).type === 'newer')
  const isDowngrade = start.isDowngradeAllowed && newer.length > 0
  const upgrade = isDowngrade ? { ...plain, downgradeIds: newer.map(({ id }) => id) } : plain
  const plans = nodes.map((node) => ({ node, plan: planOf(view, upgrade, node) }))
  if (plans.some(({ plan }) => plan.type === 'pending')) return upgrade
  if (newer.length > 0 && !isDowngrade) {
    throw refusal(
      `${formatBuild(files[0])} is older than the agent of ${listNodes(newer)}; use --allow-downgrade to install it anyway`,
    )
  }
  const reasons = plans.flatMap(({ node, plan }) =>
    plan.type === 'unable' ? [`\n${nodeName(node)}: ${plan.reason}`] : [],
  )
  throw refusal(`no node can be upgraded${reasons.sort().slice(0, namesMax).join('')}`)
}

/** Any manager may become the leader, so all of them must be able to continue an upgrade. */
function checkManagers(view: View): void {
  const managers = view.all('node').filter(({ spec }) => spec.role === 'manager')
  const unreported = managers.filter((node) => !supports(node, 'self-upgrade'))
  if (unreported.length === 0) return
  // An older leader drops the reports of newer managers too, but it records their state level.
  const older = unreported.filter((node) => !supports(node, 'upgrade-records'))
  throw refusal(
    `all managers must support "agent upgrade", but the agent of ${listNodes(older.length > 0 ? older : unreported)} is too old; upgrade these managers manually, one at a time: ${manualProcedure}`,
  )
}

function checkFiles(view: View, files: readonly AgentFile[], nodes: readonly Node[]): void {
  if (files.length === 0)
    throw new CodedError('invalid-argument', 'an upgrade needs at least one file')
  const platforms = new Set(
    nodes.flatMap(({ description }) => description?.executable?.platform ?? []),
  )
  for (const file of files) {
    const { platform } = file
    if (files.filter((each) => each.platform === platform).length > 1) {
      const text = `more than one file is for the platform ${platform}; give one file for each platform`
      throw new CodedError('invalid-argument', text)
    }
    if (platforms.size > 0 && !platforms.has(platform)) {
      const needed = [...platforms].sort().slice(0, namesMax).join(' and ')
      throw refusal(
        `the file for the platform ${platform} matches no node; the nodes need a file for ${needed}`,
      )
    }
    const fault = fileLevelFault(view, file)
    if (fault !== undefined) throw refusal(fault)
  }
}

function resumed(
  view: View,
  upgrade: UpgradeState,
  change: Extract<UpgradeChange, { type: 'resume' }>,
): UpgradeState {
  const { skipIds, monitorMs = upgrade.monitorMs } = change
  if (upgrade.isCancelled) {
    throw refusal('the upgrade was cancelled; start a new one with "agent upgrade FILE"')
  }
  const skipped = Object.fromEntries(
    skipIds.flatMap((id) =>
      upgrade.results[id]?.type === 'done' ? [] : [[id, { type: 'skipped' } as const]],
    ),
  )
  const kept = Object.entries(upgrade.results).filter(
    ([, { type }]) => type === 'done' || type === 'skipped',
  )
  const results = { ...Object.fromEntries(kept), ...skipped }
  // A transfer that is under way continues, unless the controller finds that its node is skipped.
  if (upgrade.failures.length === 0) return { ...upgrade, results, monitorMs }
  const passedBeforePause = passedWorkers(view, upgrade).length
  return { ...released(upgrade), results, monitorMs, passedBeforePause }
}

function rolledBack(
  view: View,
  upgrade: UpgradeState,
  monitorMs = upgrade.monitorMs,
): UpgradeState {
  const next = successor(view, upgrade)
  const records = Object.entries(next.replacements)
  const isCurrent = upgrade.rollbackOf === undefined && !upgrade.isCancelled
  // A node that has missed the last rollback becomes part of the next one, and does not take its place.
  const open = records.filter(
    ([id, { serial }]) =>
      serial < (upgrade.rollbackOf ?? Infinity) || view.get('node', id)?.status.state !== 'down',
  )
  const serials = (open.length > 0 ? open : records).map(([, { serial }]) => serial)
  for (const { order, serial } of next.turns) if (!order.isRollback) serials.push(serial)
  if (!isCurrent && serials.length === 0) {
    throw refusal(
      'no upgrade is left to roll back; to install an older version, use "agent upgrade --allow-downgrade FILE"',
    )
  }
  const rollbackOf = isCurrent ? upgrade.serial : Math.max(...serials)
  for (const [id, { serial, previous }] of records) {
    const node = view.get('node', id)
    const fault = serial >= rollbackOf ? fileLevelFault(view, previous) : undefined
    if (node?.spec.role === 'manager' && fault !== undefined) {
      throw refusal(`the manager ${nodeName(node)} cannot be rolled back: ${fault}`)
    }
  }
  return { ...next, rollbackOf, monitorMs }
}

/** Returns an upgrade without a goal, which inherits the running trials and the replacements. */
function successor(view: View, upgrade: UpgradeState | undefined): UpgradeState {
  const { turns = [], replacements = {} } = upgrade === undefined ? {} : released(upgrade)
  const kept = Object.entries(replacements).filter(([id]) => view.get('node', id) !== undefined)
  return {
    kind: 'upgrade',
    id: upgradeId,
    version: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
    serial: (upgrade?.serial ?? 0) + 1,
    files: [],
    monitorMs: monitorMsDefault,
    results: {},
    replacements: Object.fromEntries(kept),
    turns,
    failures: [],
  }
}

/** Ends the pause, and ends all turns except the trials that are still on time. */
function released({ blocked: _blocked, ...upgrade }: UpgradeState): UpgradeState {
  return upgrade.turns
    .filter((turn) => !isOnTrial(turn) || turn.isOverdue)
    .reduce(dropTurn, { ...upgrade, failures: [] })
}

function checkMonitor(monitorMs = 0): void {
  if (monitorMs >= 0 && monitorMs <= monitorMsMax) return
  const [given, most] = [monitorMs, monitorMsMax].map((ms) => formatDuration(ms * nsPerMs))
  throw new CodedError(
    'invalid-argument',
    `the monitoring period is ${given}, but it must be between 0s and ${most}`,
  )
}

/** The number of nodes that an error names. */
const namesMax = 10

function listNodes(nodes: readonly Node[]): string {
  const names = nodes.map(
    (node) => `${nodeName(node)} (${node.description?.agentVersion ?? 'unknown version'})`,
  )
  const more = nodes.length > namesMax ? ` and ${nodes.length - namesMax} more` : ''
  return `${names.sort().slice(0, namesMax).join(', ')}${more}`
}

function formatBuild(file: AgentFile | undefined): string {
  return `version ${file?.version} (commit ${file?.commit})`
}

function refusal(text: string): CodedError {
  return new CodedError('failed-precondition', text)
}
