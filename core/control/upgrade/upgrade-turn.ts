// Follows the reports of a node that has a turn in an upgrade (core/object/upgrade.ts).
//
//   fetch --ready--> restart --trial--> lead --the node leads--> hold --done--> the turn ends
//     |                 '----------------+------------------------'
//     |-- down: the turn ends            |-- failed, or overdue: pause
//     |-- failed: pause                  '-- interrupted or switched off: tried again in an hour
//     '-- stalled: tried again in an hour, or pause if no similar node has got the file
//
// upgrade.ts decides when a turn begins, and when a node that is ready restarts.

import { defined } from '../../base/defined.ts'
import { makeId, type NodeId } from '../../base/id.ts'
import type { Random } from '../../base/random.ts'
import { hourMs, minuteMs } from '../../base/time.ts'
import type { AgentFile } from '../../object/agent-file.ts'
import type { Node } from '../../object/node.ts'
import {
  type AttemptReport,
  isOnTrial,
  type NodeResult,
  type Turn,
  trialMsMax,
  type UpgradeOrder,
  withdrawnReason,
} from '../../object/upgrade.ts'
import {
  dropTurn,
  type UpgradeState,
  withoutTurn,
  withReplacement,
} from '../../object/upgrade-state.ts'
import type { Clock } from '../../object/window.ts'
import type { View } from '../../store/view.ts'
import type { Voting } from '../../store/voters.ts'
import { floatingAddressesOf, isWorker, kindOf } from './upgrade-batch.ts'
import { planOf } from './upgrade-plan.ts'

export interface UpgradeContext extends Clock, Voting {
  readonly view: View
  readonly random: Random
  readonly leaderId: NodeId
  /** Reports whether the leader has recently heard from this Raft member. */
  readonly isReachable: (memberId: string) => boolean
}

export interface NodeTurn {
  readonly turn: Turn
  readonly node: Node
}

/** A transfer that makes no progress for this long loses its turn. */
const stallMsMax = 10 * minuteMs
/** Less than this is no progress, so that a node cannot keep its turn by claiming single bytes. */
const progressBytesMin = 64 * 1024
/** The time that the old agent gets to start and to connect after the alarm has ended a trial. */
const returnMs = 30_000
/** The limit for the restart time that a node claims, because its tasks are kept for that long. */
const restartMsLimit = 10 * minuteMs
/** One worker may vanish during its trial for each this many nodes that have passed. */
const passesPerLoss = 10

export function followTurn(state: UpgradeState, turn: Turn, context: UpgradeContext): UpgradeState {
  const { view, nowMs } = context
  const node = view.get('node', turn.nodeId)
  if (node === undefined) return withoutTurn(state, turn)
  const attempt = attemptOf({ turn, node })
  if (attempt?.state === 'done') {
    const { fromVersion, receivedBytes } = turn
    const result = { type: 'done', fromVersion, receivedBytes } as const
    return endTurn(withReplacement(state, turn), turn, result)
  }
  const reason = attempt?.reason ?? 'the node gave no reason'
  if (attempt?.state === 'unable') return endTurn(state, turn, { type: 'unable', reason })
  if (attempt?.state === 'interrupted' && isOnTrial(turn)) return postponed(state, turn, nowMs)
  if (attempt?.state === 'failed') {
    const ended = endTurn(state, turn)
    const isExcused = turn.serial !== state.serial || reason === withdrawnReason
    return isExcused ? ended : paused(ended, turn, { reason, nowMs })
  }
  return (isOnTrial(turn) ? followTrial : followFetch)(state, { turn, node }, context)
}

export function newTurn(
  { serial, monitorMs, rollbackOf }: UpgradeState,
  { node, file }: { readonly node: Node; readonly file: AgentFile },
  { nowMs, random }: UpgradeContext,
): Turn {
  const isRollback = rollbackOf !== undefined
  return {
    nodeId: node.id,
    serial,
    order: { id: makeId(random), step: 'fetch', file, isRollback, monitorMs },
    fromVersion: node.description?.agentVersion ?? '',
    receivedBytes: 0,
    startedAtMs: nowMs,
    deadlineMs: nowMs + stallMsMax,
  }
}

/** Reports whether the node has the file, and waits for the order to restart. */
export function isPrepared({ turn, node }: NodeTurn): boolean {
  const isReady = attemptOf({ turn, node })?.state === 'ready' && node.status.state === 'ready'
  return isReady && !isOnTrial(turn)
}

export function beginTrial(state: UpgradeState, subject: NodeTurn, nowMs: number): UpgradeState {
  const { turn, node } = subject
  const attempt = attemptOf(subject)
  const restartMs = Math.min(restartMsLimit, node.description?.executable?.restartMsMax ?? 0)
  return withTurn(state, {
    ...atStep(turn, 'restart', nowMs + restartMs + returnMs),
    receivedBytes: Math.max(turn.receivedBytes, attempt?.receivedBytes ?? 0),
    floatingAddresses: floatingAddressesOf(node),
    ...defined({ previous: attempt?.installed }),
  })
}

function attemptOf({ turn, node }: NodeTurn): AttemptReport | undefined {
  const reported = node.description?.executable?.attempt
  return reported?.id === turn.order.id ? reported : undefined
}

function followFetch(
  state: UpgradeState,
  { turn, node }: NodeTurn,
  { view, nowMs }: UpgradeContext,
): UpgradeState {
  const isPending = planOf(view, state, node).type === 'pending'
  if (!isPending || node.status.state === 'down') return withoutTurn(state, turn)
  const attempt = attemptOf({ turn, node })
  const deadlineMs = nowMs + stallMsMax
  if (attempt?.state === 'ready') {
    // The wait for other nodes is no stall, even if the agent restarts and must check its file again.
    const isAging = turn.deadlineMs - nowMs < stallMsMax / 2
    return isAging ? withTurn(state, { ...turn, deadlineMs }) : state
  }
  const receivedBytes = attempt?.receivedBytes ?? 0
  const hasProgressed = receivedBytes >= turn.receivedBytes + progressBytesMin
  if (hasProgressed && receivedBytes <= turn.order.file.sizeBytes) {
    return withTurn(state, { ...turn, receivedBytes, deadlineMs })
  }
  if (nowMs < turn.deadlineMs) return state
  if (isWorker(node) && countPassedLike(view, state, node) > 0) return postponed(state, turn, nowMs)
  const reason = `the transfer of the file made no progress for ${stallMsMax / minuteMs} minutes`
  return paused(withoutTurn(state, turn), turn, { reason, nowMs })
}

function followTrial(
  state: UpgradeState,
  { turn, node }: NodeTurn,
  { view, nowMs, leaderId }: UpgradeContext,
): UpgradeState {
  const { step } = turn.order
  if (attemptOf({ turn, node })?.state === 'trial' && step !== 'hold') {
    const deadlineMs = step === 'restart' ? nowMs + trialMsMax + returnMs : turn.deadlineMs
    const mustLead = !isWorker(node) && node.id !== leaderId
    if (step === 'restart' || !mustLead) {
      return withTurn(state, atStep(turn, mustLead ? 'lead' : 'hold', deadlineMs))
    }
  }
  if (nowMs < turn.deadlineMs || turn.isOverdue) return state
  const isInherited = isWorker(node) && turn.serial !== state.serial
  if (isInherited || isDismissed(state, turn)) return dropTurn(state, turn)
  if (isSwitchedOff(view, state, node)) return postponed(dropTurn(state, turn), turn, nowMs)
  const overdue: Turn = { ...turn, isOverdue: true }
  const reason = 'the node has not returned from the trial of the new executable'
  return paused(withTurn(state, overdue), turn, { reason, nowMs })
}

/**
 * Reports whether a worker that is overdue from its trial says nothing against the file. The file must have
 * passed a trial elsewhere. A file could still cut off some machines, so the losses of an hour are limited.
 */
function isSwitchedOff(view: View, state: UpgradeState, node: Node): boolean {
  if (!isWorker(node) || node.status.state === 'ready') return false
  const lost = view.all('node').filter(({ id, status }) => {
    const result = state.results[id]
    return result?.type === 'postponed' && !result.window && status.state !== 'ready'
  })
  return lost.length < countPassedLike(view, state, node) / passesPerLoss
}

function countPassedLike(view: View, { results }: UpgradeState, node: Node): number {
  return view
    .all('node')
    .filter((other) => results[other.id]?.type === 'done' && kindOf(other) === kindOf(node)).length
}

function atStep(turn: Turn, step: UpgradeOrder['step'], deadlineMs: number): Turn {
  return { ...turn, order: { ...turn.order, step }, deadlineMs }
}

function withTurn(state: UpgradeState, turn: Turn): UpgradeState {
  return { ...state, turns: state.turns.map((old) => (old.nodeId === turn.nodeId ? turn : old)) }
}

/** Ends a turn whose outcome is known. An overdue node then no longer counts as a failure. */
function endTurn(state: UpgradeState, turn: Turn, result?: NodeResult): UpgradeState {
  const failures = state.failures.filter(({ nodeId }) => nodeId !== turn.nodeId)
  const rest = { ...withoutTurn(state, turn), failures }
  const isSkipped = rest.results[turn.nodeId]?.type === 'skipped' && result?.type !== 'done'
  if (result === undefined || isSkipped || turn.serial !== state.serial) return rest
  return { ...rest, results: { ...rest.results, [turn.nodeId]: result } }
}

function postponed(state: UpgradeState, turn: Turn, nowMs: number): UpgradeState {
  return endTurn(state, turn, { type: 'postponed', retryAtMs: nowMs + hourMs })
}

function paused(
  state: UpgradeState,
  turn: Turn,
  { reason, nowMs }: { readonly reason: string; readonly nowMs: number },
): UpgradeState {
  if (isDismissed(state, turn)) return state
  const { nodeId } = turn
  const isRolledBack = isOnTrial(turn) && state.turns.every((open) => open.nodeId !== nodeId)
  const failure = { nodeId, reason, sinceMs: nowMs, isRolledBack }
  return { ...state, failures: [...state.failures, failure] }
}

/** Reports whether the user no longer waits for the outcome of the turn. */
function isDismissed({ isCancelled, results }: UpgradeState, { nodeId }: Turn): boolean {
  return isCancelled === true || results[nodeId]?.type === 'skipped'
}
