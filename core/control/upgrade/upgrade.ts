// The controller of an upgrade gives turns to the workers in batches (upgrade-batch.ts), and then to
// one manager at a time. upgrade-turn.ts follows each turn. After a failure, no trial begins, and the
// trials that have begun run to their end.
//
// A crash of a node that is already done also pauses the upgrade. A compromised worker can therefore
// hold up the upgrade during its own turn and once afterwards, and can add one place to the batches.

import { minuteMs } from '../../base/time.ts'
import type { AgentFile } from '../../object/agent-file.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { isOnTrial, type NodeResult, turnsMax, type Upgrade } from '../../object/upgrade.ts'
import { packUpgrade, type UpgradeState, unpackUpgrade } from '../../object/upgrade-state.ts'
import type { View } from '../../store/view.ts'
import { votersOf } from '../../store/voters.ts'
import { batchLimit, isWorker, keepsRedundancy, passedWorkers } from './upgrade-batch.ts'
import { type Crash, crashesAfter } from './upgrade-crashes.ts'
import { planOf } from './upgrade-plan.ts'
import {
  beginTrial,
  followTurn,
  isPrepared,
  type NodeTurn,
  newTurn,
  type UpgradeContext,
} from './upgrade-turn.ts'
import { awaitWindows, hasOtherWindow } from './upgrade-window.ts'

/** A download that takes longer than this continues, but leaves its place to another node. */
const slowMs = minuteMs
/** This many workers download concurrently, and as many restart, because they may share a host or a link. */
const stepWorkersMax = 8
/** A download begins with seconds of hashing, which starves the restarting agents of the same host. */
const hashing = { workersMax: 2, durationMs: 8_000 }

interface DueNode {
  readonly node: Node
  readonly file: AgentFile
}

/** Returns the next state of the upgrade. It equals `upgrade` if there is nothing to do. */
export function advanceUpgrade(upgrade: Upgrade, context: UpgradeContext): Upgrade {
  const { blocked, ...before } = unpackUpgrade(upgrade)
  let state: UpgradeState = { ...before, results: currentResults(upgrade, context) }
  for (const turn of before.turns) state = followTurn(state, turn, context)
  const halted = { ...state, turns: state.turns.filter(isOnTrial) }
  const [failure] = state.failures
  const next = failure === undefined ? proceed(awaitWindows(state, context), context) : halted
  const isUnderWay = before.turns.length + next.turns.length > 0 || next.blocked !== undefined
  const mayPause = !state.isCancelled && (failure === undefined ? isUnderWay : failure.isCrash)
  const crashes = (mayPause ? crashesAfter(context.view, state) : []).filter(
    ({ node }) => !state.crashedIds?.includes(node.id),
  )
  if (crashes.length > 0) return packUpgrade(pausedByCrash(halted, crashes, context.nowMs))
  if (next.blocked === undefined || blocked === undefined) return packUpgrade(next)
  return packUpgrade({ ...next, blocked: { ...next.blocked, sinceMs: blocked.sinceMs } })
}

/**
 * Pauses the upgrade once its trials have ended. Crashes during the pause are recorded too, so that one
 * command resumes the upgrade.
 */
function pausedByCrash(
  state: UpgradeState,
  crashes: readonly Crash[],
  nowMs: number,
): UpgradeState {
  const { turns, failures, crashedIds = [] } = state
  if (turns.length > 0) return state
  const added = crashes.map(({ node, text }) => ({
    nodeId: node.id,
    reason: `after its trial, ${text}`,
    sinceMs: nowMs,
    isRolledBack: false,
    isCrash: true as const,
  }))
  return {
    ...state,
    failures: [...failures, ...added].slice(0, turnsMax),
    crashedIds: [...crashedIds, ...crashes.map(({ node }) => node.id)],
  }
}

/** Drops the results of removed nodes, and the postponements that have expired. */
function currentResults(
  { results, isCancelled }: Upgrade,
  { view, nowMs }: UpgradeContext,
): Upgrade['results'] {
  const isCurrent = ([id, result]: [string, NodeResult]): boolean => {
    const node = view.get('node', id)
    if (node === undefined || hasOtherWindow(result, node) || (isCancelled && 'window' in result))
      return false
    return result.type !== 'postponed' || nowMs < result.retryAtMs
  }
  return Object.fromEntries(Object.entries(results).filter(isCurrent))
}

/** Begins all trials and turns that may begin now. */
function proceed(state: UpgradeState, context: UpgradeContext): UpgradeState {
  const { view, nowMs } = context
  if (nodeTurns(view, state).some(({ turn, node }) => !isWorker(node) && isOnTrial(turn))) {
    return state
  }
  const due = dueNodes(state, context)
  const next = beginWorkerTurns(beginWorkerTrials(state, context), due, context)
  const workers = nodeTurns(view, next).filter(({ node }) => isWorker(node))
  // The managers overtake slow workers, but do not become the first nodes to try the file.
  const isAhead = (each: NodeTurn): boolean =>
    !isSlow(each, nowMs) || passedWorkers(view, next).length === 0
  if (workers.some(isAhead) || due.some(({ node }) => isWorker(node))) return next
  return proceedWithManager(next, due[0], context)
}

/** Returns the connected nodes that wait for a turn, by name and with the leader last. */
function dueNodes(state: UpgradeState, { view, leaderId }: UpgradeContext): readonly DueNode[] {
  const busyIds = new Set(state.turns.map(({ nodeId }) => nodeId))
  const rank = ({ id }: Node): number => Number(id === leaderId)
  return view
    .all('node')
    .filter(({ id, status }) => status.state === 'ready' && !busyIds.has(id))
    .flatMap((node) => {
      const plan = planOf(view, state, node)
      return plan.type === 'pending' ? [{ node, file: plan.file }] : []
    })
    .sort((a, b) => rank(a.node) - rank(b.node) || (nodeName(a.node) < nodeName(b.node) ? -1 : 1))
}

function beginWorkerTrials(state: UpgradeState, { view, nowMs }: UpgradeContext): UpgradeState {
  const hasRoom = batchLimit(view, state, 'trial')
  const all = nodeTurns(view, state)
  const members = all.filter(({ turn }) => isOnTrial(turn)).map(({ node }) => node)
  let next = state
  for (const { turn, node } of all.filter(isPrepared)) {
    if (next.turns.filter(({ order }) => order.step === 'restart').length >= stepWorkersMax) break
    if (!isWorker(node) || !hasRoom(node, members)) continue
    if (!keepsRedundancy(view, node, next.turns.filter(isOnTrial))) continue
    next = beginTrial(next, { turn, node }, nowMs)
    members.push(node)
  }
  return next
}

function beginWorkerTurns(
  state: UpgradeState,
  due: readonly DueNode[],
  context: UpgradeContext,
): UpgradeState {
  const { view, nowMs } = context
  const hasRoom = batchLimit(view, state, 'turn')
  const active = nodeTurns(view, state).filter(
    (each) => isWorker(each.node) && !isSlow(each, nowMs),
  )
  const members = active.map(({ node }) => node)
  const downloads = active.filter(isDownloading)
  const young = downloads.filter((each) => ageMsOf(each, nowMs) < hashing.durationMs)
  const freeCount = Math.min(stepWorkersMax - downloads.length, hashing.workersMax - young.length)
  const countMax = Math.min(turnsMax, state.turns.length + freeCount)
  const turns = [...state.turns]
  for (const { node, file } of due) {
    if (turns.length >= countMax || !isWorker(node) || !hasRoom(node, members)) continue
    turns.push(newTurn(state, { node, file }, context))
    members.push(node)
  }
  return { ...state, turns }
}

function proceedWithManager(
  state: UpgradeState,
  due: DueNode | undefined,
  context: UpgradeContext,
): UpgradeState {
  const current = nodeTurns(context.view, state).find(({ node }) => !isWorker(node))
  const unlessBlocked = (act: () => UpgradeState): UpgradeState => {
    const blocked = blockage(context)
    return blocked === undefined ? act() : { ...state, blocked }
  }
  if (current !== undefined) {
    if (!isPrepared(current)) return state
    // A manager on trial has the only turn. Slow workers resume their downloads afterwards.
    const alone = { ...state, turns: [current.turn] }
    return unlessBlocked(() => beginTrial(alone, current, context.nowMs))
  }
  if (due === undefined) return state
  return unlessBlocked(() => ({ ...state, turns: [...state.turns, newTurn(state, due, context)] }))
}

/** Returns the managers that keep a manager from restarting. */
function blockage(context: UpgradeContext): Upgrade['blocked'] {
  const { view, nowMs, isReachable } = context
  const voters = votersOf(view, context)
  // A manager that is still on trial without having the turn is about to restart.
  const isMissing = (node: Node): boolean =>
    node.memberId !== undefined &&
    (isReachable(node.memberId)
      ? node.description?.executable?.attempt?.state === 'trial'
      : voters.some(({ id }) => id === node.id))
  const nodeIds = view
    .all('node')
    .filter(isMissing)
    .map(({ id }) => id)
  return nodeIds.length === 0 ? undefined : { nodeIds: nodeIds.sort(), sinceMs: nowMs }
}

function isDownloading(each: NodeTurn): boolean {
  return !isOnTrial(each.turn) && !isPrepared(each)
}

function isSlow(each: NodeTurn, nowMs: number): boolean {
  return isDownloading(each) && ageMsOf(each, nowMs) >= slowMs
}

function ageMsOf({ turn }: NodeTurn, nowMs: number): number {
  return nowMs - (turn.startedAtMs ?? -Infinity)
}

function nodeTurns(view: View, { turns }: UpgradeState): readonly NodeTurn[] {
  return turns.flatMap((turn) => {
    const node = view.get('node', turn.nodeId)
    return node === undefined ? [] : [{ turn, node }]
  })
}
