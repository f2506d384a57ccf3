// The controller of an upgrade gives the turn to one node at a time, workers first, and follows
// that node's reports (core/object/upgrade.ts).
//
//   fetch --ready--> restart --trial--> lead --the node leads--> hold --done--> the next node
//     |                 '----------------+------------------------'
//     |-- the node is down: next node    |-- failed, or overdue: pause
//     '-- failed, or stalled: pause      '-- interrupted or switched off: tried again in an hour
//
// A crash of a node that is already done also pauses the upgrade. A compromised worker can therefore
// pause the upgrade during its own turn and once afterwards, and can do nothing else to other nodes.

import { defined } from '../base/defined.ts'
import { makeId, type NodeId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import { hourMs, minuteMs } from '../base/time.ts'
import { type Node, nodeName } from '../object/node.ts'
import {
  type AttemptReport,
  isOnTrial,
  type NodeResult,
  type Turn,
  trialMsMax,
  type Upgrade,
  type UpgradeOrder,
} from '../object/upgrade.ts'
import type { View } from '../store/view.ts'
import { crashesAfter } from './upgrade-crashes.ts'
import { planOf } from './upgrade-plan.ts'

export interface UpgradeContext {
  readonly view: View
  readonly nowMs: number
  readonly random: Random
  readonly leaderId: NodeId
  /** Reports whether the leader has recently heard from this Raft member. */
  readonly isReachable: (memberId: string) => boolean
}

/** A transfer that makes no progress for this long pauses the upgrade. */
const stallMsMax = 10 * minuteMs
/** Less than this is no progress, so that a node cannot keep its turn by claiming single bytes. */
const progressBytesMin = 64 * 1024
/** The time that the old agent gets to start and to connect after the alarm has ended a trial. */
const returnMs = 30_000
/** The limit for the restart time that a node claims, because its tasks are kept for that long. */
const restartMsLimit = 10 * minuteMs

/** Returns the next state of the upgrade. It equals `upgrade` if there is nothing to do. */
export function advanceUpgrade(upgrade: Upgrade, context: UpgradeContext): Upgrade {
  const { blocked, ...rest } = upgrade
  const current: Upgrade = { ...rest, results: currentResults(upgrade, context) }
  const followed = current.turn === undefined ? current : followTurn(current, current.turn, context)
  const isFree = followed.turn === undefined && followed.pause === undefined
  const next = isFree ? beginTurn(followed, context) : followed
  const isUnderWay = (current.turn ?? next.turn ?? next.blocked) !== undefined
  // A trial finishes before the pause, so that a rollback knows whether the node has the file.
  const isTrialOpen = [current.turn, followed.turn].every((turn) => turn && isOnTrial(turn))
  const mayPause =
    followed.pause === undefined ? isUnderWay && !isTrialOpen : followed.pause.isCrash
  const stopped = mayPause ? pausedByCrash(followed, context) : undefined
  if (stopped !== undefined) return stopped
  if (next.blocked === undefined || blocked === undefined) return next
  return { ...next, blocked: { ...next.blocked, sinceMs: blocked.sinceMs } }
}

/**
 * Returns the paused upgrade if further nodes have crashed. Crashes during the pause are recorded
 * too, so that one command resumes the upgrade.
 */
function pausedByCrash(upgrade: Upgrade, { view, nowMs }: UpgradeContext): Upgrade | undefined {
  const { turn: _turn, blocked: _blocked, crashedIds = [], ...rest } = upgrade
  const crashes = crashesAfter(view, upgrade).filter(({ node }) => !crashedIds.includes(node.id))
  const [first] = crashes
  if (first === undefined || upgrade.isCancelled) return undefined
  const pause = upgrade.pause ?? {
    nodeId: first.node.id,
    reason: `after its trial, ${first.text}`,
    sinceMs: nowMs,
    isRolledBack: false,
    isCrash: true,
  }
  return { ...rest, pause, crashedIds: [...crashedIds, ...crashes.map(({ node }) => node.id)] }
}

/** Drops the results of removed nodes, and the postponements that have expired. */
function currentResults({ results }: Upgrade, { view, nowMs }: UpgradeContext): Upgrade['results'] {
  const isCurrent = ([id, result]: [string, NodeResult]): boolean =>
    view.get('node', id) !== undefined && (result.type !== 'postponed' || nowMs < result.retryAtMs)
  return Object.fromEntries(Object.entries(results).filter(isCurrent))
}

function beginTurn(upgrade: Upgrade, context: UpgradeContext): Upgrade {
  const { view, nowMs, random, leaderId } = context
  const rank = ({ id, memberId }: Node): number =>
    memberId === undefined ? 0 : id === leaderId ? 2 : 1
  const [next] = view
    .all('node')
    .flatMap((node) => {
      const plan = planOf(view, upgrade, node)
      const isDue = plan.type === 'pending' && node.status.state === 'ready'
      return isDue ? [{ node, file: plan.file }] : []
    })
    .sort((a, b) => rank(a.node) - rank(b.node) || (nodeName(a.node) < nodeName(b.node) ? -1 : 1))
  if (next === undefined) return upgrade
  const { node, file } = next
  const blocked = blockage(node, context)
  if (blocked !== undefined) return { ...upgrade, blocked }
  const { serial, monitorMs } = upgrade
  const isRollback = upgrade.rollbackOf !== undefined
  const turn: Turn = {
    nodeId: node.id,
    serial,
    order: { id: makeId(random), step: 'fetch', file, isRollback, monitorMs },
    fromVersion: node.description?.agentVersion ?? '',
    receivedBytes: 0,
    deadlineMs: nowMs + stallMsMax,
  }
  return { ...upgrade, turn }
}

/** Returns the managers that keep this node from restarting. Nothing blocks a worker. */
function blockage(node: Node, { view, nowMs, isReachable }: UpgradeContext): Upgrade['blocked'] {
  if (node.memberId === undefined) return undefined
  // A manager that is still on trial without having the turn is about to restart.
  const isMissing = ({ memberId, description }: Node): boolean =>
    memberId !== undefined &&
    (!isReachable(memberId) || description?.executable?.attempt?.state === 'trial')
  const nodeIds = view
    .all('node')
    .filter(isMissing)
    .map(({ id }) => id)
  return nodeIds.length === 0 ? undefined : { nodeIds: nodeIds.sort(), sinceMs: nowMs }
}

function followTurn(upgrade: Upgrade, turn: Turn, context: UpgradeContext): Upgrade {
  const { view, nowMs } = context
  const node = view.get('node', turn.nodeId)
  if (node === undefined) return withoutTurn(upgrade)
  const reported = node.description?.executable?.attempt
  const attempt = reported?.id === turn.order.id ? reported : undefined
  if (attempt?.state === 'done') {
    const { fromVersion, receivedBytes } = turn
    const result = { type: 'done', fromVersion, receivedBytes } as const
    return endTurn(withReplacement(upgrade, turn), turn, result)
  }
  const reason = attempt?.reason ?? 'the node gave no reason'
  if (attempt?.state === 'unable') return endTurn(upgrade, turn, { type: 'unable', reason })
  if (attempt?.state === 'interrupted' && isOnTrial(turn)) {
    return endTurn(upgrade, turn, { type: 'postponed', retryAtMs: nowMs + hourMs })
  }
  if (attempt?.state === 'failed') {
    const ended = endTurn(upgrade, turn)
    return turn.serial === upgrade.serial ? paused(ended, turn, { reason, nowMs }) : ended
  }
  const state = { turn, node, attempt }
  return isOnTrial(turn)
    ? followTrial(upgrade, state, context)
    : followFetch(upgrade, state, context)
}

interface TurnState {
  readonly turn: Turn
  readonly node: Node
  readonly attempt: AttemptReport | undefined
}

function followFetch(
  upgrade: Upgrade,
  { turn, node, attempt }: TurnState,
  context: UpgradeContext,
): Upgrade {
  const { view, nowMs } = context
  const isPending = planOf(view, upgrade, node).type === 'pending'
  if (!isPending || node.status.state === 'down') return withoutTurn(upgrade)
  const receivedBytes = Math.max(turn.receivedBytes, attempt?.receivedBytes ?? 0)
  if (attempt?.state === 'ready' && node.status.state === 'ready') {
    const blocked = blockage(node, context)
    if (blocked !== undefined) return { ...upgrade, blocked }
    const restartMs = Math.min(restartMsLimit, node.description?.executable?.restartMsMax ?? 0)
    const ready = { ...turn, receivedBytes, ...defined({ previous: attempt.installed }) }
    return { ...upgrade, turn: atStep(ready, 'restart', nowMs + restartMs + returnMs) }
  }
  const hasProgressed = receivedBytes >= turn.receivedBytes + progressBytesMin
  if (hasProgressed && receivedBytes <= turn.order.file.sizeBytes) {
    return { ...upgrade, turn: { ...turn, receivedBytes, deadlineMs: nowMs + stallMsMax } }
  }
  if (nowMs < turn.deadlineMs) return upgrade
  const reason = `the transfer of the file made no progress for ${stallMsMax / minuteMs} minutes`
  return paused(withoutTurn(upgrade), turn, { reason, nowMs })
}

function followTrial(
  upgrade: Upgrade,
  { turn, node, attempt }: TurnState,
  context: UpgradeContext,
): Upgrade {
  const { nowMs, leaderId } = context
  const { step } = turn.order
  if (attempt?.state === 'trial' && step !== 'hold') {
    const deadlineMs = step === 'restart' ? nowMs + trialMsMax + returnMs : turn.deadlineMs
    const mustLead = node.memberId !== undefined && node.id !== leaderId
    if (step === 'restart' || !mustLead) {
      return { ...upgrade, turn: atStep(turn, mustLead ? 'lead' : 'hold', deadlineMs) }
    }
  }
  if (nowMs < turn.deadlineMs || turn.isOverdue) return upgrade
  if (upgrade.isCancelled || upgrade.results[node.id]?.type === 'skipped') return dropTurn(upgrade)
  if (isSwitchedOff(upgrade, { turn, node }, context.view)) {
    return endTurn(dropTurn(upgrade), turn, { type: 'postponed', retryAtMs: nowMs + hourMs })
  }
  const reason = 'the node has not returned from the trial of the new executable'
  return paused({ ...upgrade, turn: { ...turn, isOverdue: true } }, turn, { reason, nowMs })
}

/**
 * Reports whether a worker that is overdue from its trial says nothing against the file. The file must have
 * passed a trial elsewhere. A file could still cut off some machines, so a second loss within an hour counts.
 */
function isSwitchedOff(
  { results }: Upgrade,
  { turn, node }: Omit<TurnState, 'attempt'>,
  view: View,
): boolean {
  if (node.memberId !== undefined || node.status.state === 'ready') return false
  const nodesWith = (type: NodeResult['type']): readonly Node[] =>
    view.all('node').filter(({ id }) => results[id]?.type === type)
  return (
    nodesWith('done').some(
      ({ description }) => description?.executable?.platform === turn.order.file.platform,
    ) && nodesWith('postponed').every(({ status }) => status.state === 'ready')
  )
}

function atStep(turn: Turn, step: UpgradeOrder['step'], deadlineMs: number): Turn {
  return { ...turn, order: { ...turn.order, step }, deadlineMs }
}

/** Ends a turn whose outcome is known. That also ends the pause for an overdue node. */
function endTurn(upgrade: Upgrade, turn: Turn, result?: NodeResult): Upgrade {
  const { turn: _turn, pause: _pause, ...rest } = upgrade
  const isSkipped = rest.results[turn.nodeId]?.type === 'skipped' && result?.type !== 'done'
  if (result === undefined || isSkipped || turn.serial !== upgrade.serial) return rest
  return { ...rest, results: { ...rest.results, [turn.nodeId]: result } }
}

function paused(
  upgrade: Upgrade,
  turn: Turn,
  { reason, nowMs }: { readonly reason: string; readonly nowMs: number },
): Upgrade {
  const { nodeId } = turn
  if (upgrade.isCancelled || upgrade.results[nodeId]?.type === 'skipped') return upgrade
  const isRolledBack = isOnTrial(turn) && upgrade.turn === undefined
  return { ...upgrade, pause: { nodeId, reason, sinceMs: nowMs, isRolledBack } }
}

function withoutTurn({ turn: _turn, ...rest }: Upgrade): Upgrade {
  return rest
}

/**
 * Takes the turn from a node without knowing the outcome. A node in the step `hold` may have
 * installed the file, so a later rollback must include it.
 */
export function dropTurn(upgrade: Upgrade): Upgrade {
  const { turn } = upgrade
  const mayHaveInstalled = turn?.order.step === 'hold' && !turn.order.isRollback
  return withoutTurn(mayHaveInstalled ? withReplacement(upgrade, turn) : upgrade)
}

function withReplacement(upgrade: Upgrade, { nodeId, serial, order, previous }: Turn): Upgrade {
  const { [nodeId]: known, ...others } = upgrade.replacements
  if (order.isRollback) return { ...upgrade, replacements: others }
  const { sha256 } = order.file
  // A node that already had the file keeps the record of the upgrade that installed the file.
  const replaced = previous ?? (known?.sha256 === sha256 ? known.previous : undefined)
  const record = replaced && { [nodeId]: { serial, sha256, previous: replaced } }
  return { ...upgrade, replacements: { ...others, ...record } }
}
