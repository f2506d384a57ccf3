// Converts between a stored upgrade and the form in which the code works with it.
//
// Version 0.3.0 knows one turn and one failure, and such a manager may become the leader at any time.
// The stored form therefore nests the rest of a batch in `turn` or in `pause`:
//
// - The older leader sends no orders for nested turns, so their nodes return to the old executable,
//   and get a new turn later. It deletes the nested turns with their parent before it begins a turn.
// - It ends a pause when `turn` ends, so the turns that outlast a failure are nested in the pause.
// - It would miss a nested trial that has just succeeded. The replacement is therefore stored in
//   advance, so that a rollback includes the node.

import { defined } from '../base/defined.ts'
import type { NodeId } from '../base/id.ts'
import { type Failure, isOnTrial, type NestedTurn, type Turn, type Upgrade } from './upgrade.ts'

export interface UpgradeState extends Omit<Upgrade, 'turn' | 'pause'> {
  readonly turns: readonly Turn[]
  /** The upgrade is paused while it has failures. */
  readonly failures: readonly Failure[]
}

export function unpackUpgrade(upgrade: Upgrade): UpgradeState {
  const { turn, pause, ...rest } = upgrade
  const replacements = { ...rest.replacements }
  const turns: Turn[] = []
  if (turn !== undefined) {
    const { others: _others, ...first } = turn
    turns.push(first)
  }
  for (const { lastReplacement, ...nested } of nestedTurns(upgrade)) {
    turns.push(nested)
    if (lastReplacement !== undefined) replacements[nested.nodeId] = lastReplacement
    else if (mayHaveInstalled(nested)) delete replacements[nested.nodeId]
  }
  if (pause === undefined) return { ...rest, replacements, turns, failures: [] }
  const { others = [], turns: _turns, ...failure } = pause
  return { ...rest, replacements, turns, failures: [failure, ...others] }
}

export function packUpgrade(state: UpgradeState): Upgrade {
  const { turns: unsorted, failures, ...rest } = state
  const turns = unsorted.toSorted((a, b) => Number(isOnTrial(b)) - Number(isOnTrial(a)))
  const first = turns.find((turn) => failures.every(({ nodeId }) => nodeId === turn.nodeId))
  const others = turns.filter((turn) => turn !== first)
  const nested = unlessEmpty(
    others.map((turn) => {
      const lastReplacement = mayHaveInstalled(turn) ? rest.replacements[turn.nodeId] : undefined
      return { ...turn, ...defined({ lastReplacement }) }
    }),
  )
  const [failure, ...later] = failures
  const inPause = defined({ others: unlessEmpty(later), turns: first ? undefined : nested })
  return {
    ...rest,
    replacements: others.reduce(dropTurn, state).replacements,
    ...(first && { turn: { ...first, ...defined({ others: nested }) } }),
    ...(failure && { pause: { ...failure, ...inPause } }),
  }
}

export function turnsOf(upgrade: Upgrade | undefined): readonly Turn[] {
  if (upgrade === undefined) return []
  return [...(upgrade.turn === undefined ? [] : [upgrade.turn]), ...nestedTurns(upgrade)]
}

/** Returns the node's turn if the node is on trial. */
export function trialOf(upgrade: Upgrade | undefined, nodeId: NodeId): Turn | undefined {
  return turnsOf(upgrade).find((turn) => turn.nodeId === nodeId && isOnTrial(turn))
}

export function withoutTurn(state: UpgradeState, { nodeId }: Turn): UpgradeState {
  return { ...state, turns: state.turns.filter((turn) => turn.nodeId !== nodeId) }
}

/**
 * Takes the turn from a node without knowing the outcome. If the node may have installed the file,
 * a later rollback must include it.
 */
export function dropTurn(state: UpgradeState, turn: Turn): UpgradeState {
  return withoutTurn(mayHaveInstalled(turn) ? withReplacement(state, turn) : state, turn)
}

export function withReplacement(state: UpgradeState, turn: Turn): UpgradeState {
  const { nodeId, serial, order, previous } = turn
  const { [nodeId]: known, ...others } = state.replacements
  if (order.isRollback) return { ...state, replacements: others }
  const { sha256 } = order.file
  // A node that already had the file keeps the record of the upgrade that installed the file.
  const replaced = previous ?? (known?.sha256 === sha256 ? known.previous : undefined)
  const record = replaced && { [nodeId]: { serial, sha256, previous: replaced } }
  return { ...state, replacements: { ...others, ...record } }
}

function mayHaveInstalled({ order }: Turn): boolean {
  return order.step === 'hold' && !order.isRollback
}

function nestedTurns({ turn, pause }: Upgrade): readonly NestedTurn[] {
  return turn?.others ?? pause?.turns ?? []
}

function unlessEmpty<T>(list: readonly T[]): readonly T[] | undefined {
  return list.length === 0 ? undefined : list
}
