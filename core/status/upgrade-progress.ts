// Describes the progress of an upgrade, in the form that GET /skep/upgrade returns. The command, the
// status, the web UI and the metrics all show this description.

import { unreachable } from '../base/assert.ts'
import { shellWord } from '../base/shell-word.ts'
import { formatTime, hourMs } from '../base/time.ts'
import { crashesAfter } from '../control/upgrade/upgrade-crashes.ts'
import { type NodePlan, planOf } from '../control/upgrade/upgrade-plan.ts'
import { isPrepared } from '../control/upgrade/upgrade-turn.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { type Node, nodeName } from '../object/node.ts'
import { findDowngraded, isNewerBuild, isOnTrial, type Turn, upgradeId } from '../object/upgrade.ts'
import { type UpgradeState, unpackUpgrade } from '../object/upgrade-state.ts'
import { hasReplacedPassword } from '../store/target-warnings.ts'
import type { View } from '../store/view.ts'
import { asSentence, formatAbsent, formatBytes, formatCount, formatNames } from './wording.ts'

export const nodeUpgradeStates = [
  'waiting',
  'fetching',
  'restarting',
  'monitoring',
  'done',
  'failed',
  'absent',
  'postponed',
  'skipped',
  'newer',
  'unable',
] as const

export interface NodeProgress {
  readonly ID: string
  readonly Hostname: string
  readonly State: (typeof nodeUpgradeStates)[number]
  /** The version before the upgrade. */
  readonly From: string
  /** The version that the node gets. It is empty if the node gets no file. */
  readonly To: string
  readonly ReceivedBytes: number
  readonly Message: string
}

export interface UpgradeProgress {
  /** A `completed` upgrade still applies to the nodes that return or join later. */
  readonly State: 'none' | 'running' | 'blocked' | 'paused' | 'completed' | 'cancelled'
  /** A number that grows with each upgrade and each rollback. */
  readonly Serial: number
  readonly Rollback: boolean
  /** The state in complete sentences, with the next command if the user must act. */
  readonly Message: string
  readonly Nodes: readonly NodeProgress[]
}

export function upgradeProgress(view: View): UpgradeProgress {
  const upgrade = currentUpgrade(view)
  if (upgrade === undefined) {
    const Message = 'No upgrade has been started. Start one with "agent upgrade FILE".'
    return { State: 'none', Serial: 0, Rollback: false, Message, Nodes: [] }
  }
  const Nodes = view
    .all('node')
    .flatMap((node) => nodeProgress(view, upgrade, node) ?? [])
    .sort((a, b) => (a.Hostname < b.Hostname ? -1 : 1))
  const State = stateOf(upgrade, Nodes)
  const Message = [summaryOf(view, upgrade, { State, Nodes }), ...crashNotes(view, upgrade)].join(
    ' ',
  )
  return {
    State,
    Serial: upgrade.serial,
    Rollback: upgrade.rollbackOf !== undefined,
    Message,
    Nodes,
  }
}

export function currentUpgrade(view: View): UpgradeState | undefined {
  const stored = view.get('upgrade', upgradeId)
  return stored && unpackUpgrade(stored)
}

function stateOf(upgrade: UpgradeState, nodes: readonly NodeProgress[]): UpgradeProgress['State'] {
  if (upgrade.failures.length > 0) return 'paused'
  if (upgrade.blocked !== undefined) return 'blocked'
  if (upgrade.turns.length > 0 || nodes.some(({ State }) => State === 'waiting')) return 'running'
  return upgrade.isCancelled ? 'cancelled' : 'completed'
}

/** Returns "upgrade" or "rollback". */
export function nounOf({ rollbackOf }: UpgradeState): string {
  return rollbackOf === undefined ? 'upgrade' : 'rollback'
}

export function nameOfNode(view: View, id: Node['id']): string {
  return nodeName(view.get('node', id) ?? { id })
}

export function failedNames(view: View, { failures }: UpgradeState): readonly string[] {
  return failures.map(({ nodeId }) => nameOfNode(view, nodeId))
}

/** The number of nodes that a suggested command names. */
const skippedMax = 4

/** Returns the ways to end a pause. */
export function pauseChoices(upgrade: UpgradeState, names: readonly string[]): readonly string[] {
  const end =
    upgrade.rollbackOf === undefined
      ? '"agent upgrade --rollback" to undo the upgrade'
      : '"agent upgrade --cancel" to end the rollback'
  if (upgrade.failures[0]?.isCrash) {
    return [
      `Run ${end}.`,
      'Run "agent upgrade --resume" to continue despite the nodes that have crashed.',
    ]
  }
  const skip =
    names.length > skippedMax
      ? '"agent upgrade" with --skip NODE for each failed node'
      : `"agent upgrade ${names.map((name) => `--skip ${shellWord(name)}`).join(' ')}"`
  return [
    'Run "agent upgrade --resume" to try again.',
    `Run ${skip} to continue without ${names.length === 1 ? 'this node' : 'these nodes'}.`,
    `Run ${end}.`,
  ]
}

/** A crash that begins later than this after an upgrade is not attributed to the upgrade. */
const suspectMsMax = 24 * hourMs

/** Connects recent crashes with the upgrade, unless its pause already does. */
export function crashNotes(view: View, upgrade: UpgradeState): readonly string[] {
  const names = crashesAfter(view, upgrade)
    .filter(({ sinceMs }) => sinceMs < upgrade.updatedAtMs + suspectMsMax)
    .map(({ node }) => nodeName(node))
  if (names.length === 0 || upgrade.failures[0]?.isCrash) return []
  return [
    `The agent has crashed on ${formatNames(names.sort())} since the upgrade. If the new version is the cause, run "agent upgrade --rollback".`,
  ]
}

/** Names the passwords that a return to a version before 0.5.0 can delete. */
export function passwordWarnings(view: View, nodes: readonly NodeProgress[]): readonly string[] {
  const names = (findDowngraded(nodes, '0.5.0') ? view.all('secret') : [])
    .filter((secret) => secret.spec.labels[namespaceLabel] && hasReplacedPassword(view, secret))
    .map(({ spec }) => spec.name)
  if (names.length === 0) return []
  return [
    `Managers before 0.5.0 delete old versions of a stack's secrets, even if they have the only password of existing backups. Keep the passwords in ${formatNames(names)} outside the cluster.`,
  ]
}

/** Reports whether nodes were left out, and no node has the new file. */
export function isFutile(nodes: readonly NodeProgress[]): boolean {
  const has = (state: NodeProgress['State']): boolean => nodes.some(({ State }) => State === state)
  return (has('unable') || has('postponed')) && !has('done')
}

function summaryOf(
  view: View,
  upgrade: UpgradeState,
  { State, Nodes }: Pick<UpgradeProgress, 'State' | 'Nodes'>,
): string {
  const { turns, blocked } = upgrade
  const noun = nounOf(upgrade)
  const failed = failedNames(view, upgrade)
  const [name] = failed
  if (name !== undefined) {
    return `The ${noun} is paused, because it failed on ${formatNames(failed)}. See "agent node logs ${shellWord(name)}". ${pauseChoices(upgrade, failed).join(' ')}`
  }
  if (blocked !== undefined) {
    const names = formatNames(blocked.nodeIds.map((id) => nameOfNode(view, id)))
    return `The ${noun} is waiting for ${names}, because a manager restarts only while all managers are reachable. It continues automatically.`
  }
  const doneCount = Nodes.filter((node) => node.State === 'done').length
  const count = `${doneCount} of ${formatCount(Nodes.length, 'node')} ${doneCount === 1 || Nodes.length === 1 ? 'is' : 'are'} done`
  const trialCount = turns.filter(isOnTrial).length
  const batch = trialCount > 1 ? `, and ${trialCount} are on trial` : ''
  if (State === 'running') return `The ${noun} is in progress: ${count}${batch}.`
  if (State === 'cancelled')
    return `The ${noun} was cancelled. Each node keeps the version that it has now.`
  if (Nodes.length === 0 && upgrade.rollbackOf !== undefined) {
    return 'The rollback is complete. No node had installed the new file, so no node was changed.'
  }
  const absentCount = Nodes.filter((node) => node.State === 'absent').length
  const closedCount = Object.values(upgrade.results).filter((each) => 'window' in each).length
  const absent = [
    absentCount > closedCount ? ` ${formatAbsent(absentCount - closedCount)}` : '',
    closedCount > 0 ? ` ${formatCount(closedCount, 'node')} will follow in an update window.` : '',
  ].join('')
  if (isFutile(Nodes)) return `The ${noun} has ended without changing any node.${absent}`
  const rest = view.all('node').some((node) => isLeftBehind(view, upgrade, node))
    ? ' To upgrade the other nodes, run the command again without --node.'
    : ''
  const left = Nodes.filter((node) => node.State === 'skipped' || node.State === 'unable')
  const exception =
    left.length === 0 ? '' : `, except on ${formatNames(left.map(({ Hostname }) => Hostname))}`
  return `The ${noun} is complete${exception}: ${count}.${absent}${rest}`
}

/** Reports whether --node has left out a node whose agent is older than its file. */
function isLeftBehind(view: View, upgrade: UpgradeState, node: Node): boolean {
  const { nodeIds, ...ofAll } = upgrade
  if (nodeIds === undefined || nodeIds.includes(node.id)) return false
  const plan = planOf(view, ofAll, node)
  const { agentVersion: version = '', executable } = node.description ?? {}
  const commitSeconds = executable?.commitSeconds ?? 0
  return plan.type === 'pending' && isNewerBuild(plan.file, { version, commitSeconds })
}

function nodeProgress(view: View, upgrade: UpgradeState, node: Node): NodeProgress | undefined {
  const turn = upgrade.turns.find(({ nodeId }) => nodeId === node.id)
  const failure = upgrade.failures.find(({ nodeId }) => nodeId === node.id)
  const plan = planOf(view, upgrade, node)
  const From = node.description?.agentVersion ?? ''
  const To = plan.type === 'pending' ? plan.file.version : ''
  const row = { ID: node.id, Hostname: nodeName(node), From, To, ReceivedBytes: 0 }
  if (failure !== undefined) {
    const outcome = failure.isRolledBack ? 'Rolled back' : 'Failed'
    return { ...row, State: 'failed', Message: asSentence(`${outcome}: ${failure.reason}`) }
  }
  if (turn !== undefined) {
    const { fromVersion, order, receivedBytes } = turn
    return {
      ...row,
      From: fromVersion,
      To: order.file.version,
      ReceivedBytes: receivedBytes,
      ...(isPrepared({ turn, node }) ? preparedWords : turnWords(turn)),
    }
  }
  if (plan.type === 'unselected') return undefined
  if (plan.type !== 'done') return { ...row, ...planWords(plan, node) }
  const { fromVersion, receivedBytes } = plan
  const Message = receivedBytes > 0 ? `Done, ${formatBytes(receivedBytes)} received.` : 'Done.'
  return {
    ...row,
    From: fromVersion,
    To: From,
    ReceivedBytes: receivedBytes,
    State: 'done',
    Message,
  }
}

type Words = Pick<NodeProgress, 'State' | 'Message'>

const preparedWords: Words = {
  State: 'fetching',
  Message: 'The file is ready. Waiting to restart.',
}

function turnWords({ order, receivedBytes }: Turn): Words {
  switch (order.step) {
    case 'fetch': {
      const received = receivedBytes > 0 ? `, ${formatBytes(receivedBytes)} received` : ''
      return { State: 'fetching', Message: `Preparing the file${received}.` }
    }
    case 'restart':
      return { State: 'restarting', Message: 'Restarting the agent.' }
    case 'lead':
      return { State: 'monitoring', Message: 'Making this manager the leader to test it.' }
    case 'hold':
      return {
        State: 'monitoring',
        Message: `Monitoring the agent for ${order.monitorMs / 1_000} s.`,
      }
    default:
      return unreachable(order.step)
  }
}

function planWords(plan: Exclude<NodePlan, { type: 'done' | 'unselected' }>, node: Node): Words {
  const { state } = node.status
  if (plan.type === 'postponed' && plan.window !== undefined) {
    const { opensAtMs } = plan.window
    const time = opensAtMs === 0 ? '' : `, which opens at ${formatTime(opensAtMs)}`
    return { State: 'absent', Message: `The node will follow in its update window${time}.` }
  }
  if (plan.type === 'postponed' ? state !== 'ready' : plan.type === 'pending' && state === 'down')
    return { State: 'absent', Message: 'The node is down and will follow when it returns.' }
  switch (plan.type) {
    case 'pending':
      return { State: 'waiting', Message: 'Waiting.' }
    case 'postponed':
      return {
        State: 'postponed',
        Message:
          'The download or the trial was interrupted by a bad connection or a stop of the agent, so the node keeps its version. It will be tried again within an hour.',
      }
    case 'skipped':
      return { State: 'skipped', Message: 'Skipped.' }
    case 'newer':
      return {
        State: 'newer',
        Message:
          'The node keeps its agent, which is newer than the file. Use --allow-downgrade to replace it.',
      }
    case 'unable':
      return { State: 'unable', Message: asSentence(`The node cannot be upgraded: ${plan.reason}`) }
    default:
      return unreachable(plan)
  }
}
