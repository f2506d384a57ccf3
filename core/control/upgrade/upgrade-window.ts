// Keeps the trial of an agent inside its node's update window. The node fetches the file shortly before
// the window opens, because an agent discards a file for which it has long had no order.

import { dayMs, hourMs, minuteMs } from '../../base/time.ts'
import type { Node } from '../../object/node.ts'
import type { NodeResult } from '../../object/upgrade.ts'
import type { UpgradeState } from '../../object/upgrade-state.ts'
import { windowOf, windowsAt } from '../../object/window.ts'
import { planOf } from './upgrade-plan.ts'
import { isPrepared, type UpgradeContext } from './upgrade-turn.ts'

const fetchAheadMs = 30 * minuteMs

/** Postpones the nodes whose windows are closed, unless it is time for their downloads. */
export function awaitWindows(state: UpgradeState, context: UpgradeContext): UpgradeState {
  const { view, nowMs, wall } = context
  const results: Record<string, NodeResult> = { ...state.results }
  const opensAtMsOf = windowsAt(context)
  const firstOpenings = { ...state.firstOpenings }
  let { turns } = state
  for (const node of state.isUrgent ? [] : view.all('node')) {
    const text = windowOf(node)
    if (text === undefined || planOf(view, state, node).type !== 'pending') continue
    const opensAtMs = opensAtMsOf(node)
    if (opensAtMs === undefined) continue
    if (opensAtMs > 0) firstOpenings[node.id] ??= opensAtMs
    const turn = turns.find(({ nodeId }) => nodeId === node.id)
    if (turn !== undefined && !isPrepared({ turn, node })) continue
    const dueMs = opensAtMs === 0 ? nowMs + minuteMs : opensAtMs - wall.offsetMs
    const retryAtMs = turn === undefined && opensAtMs > 0 ? dueMs - fetchAheadMs : dueMs
    if (retryAtMs <= nowMs) continue
    // The clock may be stepped in the meantime.
    results[node.id] = {
      type: 'postponed',
      retryAtMs: Math.min(retryAtMs, nowMs + hourMs),
      window: { text, opensAtMs },
    }
    turns = turns.filter((each) => each !== turn)
  }
  const hasOpenings = Object.keys(firstOpenings).length > 0
  return { ...state, results, turns, ...(hasOpenings && { firstOpenings }) }
}

/** Reports whether a node was postponed for a window that it no longer has. */
export function hasOtherWindow(result: NodeResult, node: Node): boolean {
  return (
    result.type === 'postponed' &&
    result.window !== undefined &&
    result.window.text !== windowOf(node)
  )
}

/** Reports whether the node's windows of more than a day have passed without its upgrade. */
export function hasMissedWindows({ results, firstOpenings }: UpgradeState, { id }: Node): boolean {
  const result = results[id]
  const opensAtMs = result?.type === 'postponed' ? result.window?.opensAtMs : undefined
  // The additional hour covers the end of daylight saving time.
  return opensAtMs !== undefined && opensAtMs > (firstOpenings?.[id] ?? Infinity) + dayMs + hourMs
}
