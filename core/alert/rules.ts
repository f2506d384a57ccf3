// Rules of alerts: which conditions are told, after how long, and what their end is called.

import { hourMs, minuteMs } from '../base/time.ts'
import { shutDownMessage } from '../object/node.ts'
import type { Condition, ConditionKind } from '../status/condition.ts'
import type { View } from '../store/view.ts'

/** What comes within so long is one message. */
export const gatherMs = 10_000
/** A condition is over when it was not there for so long. */
export const quietMs = 5 * minuteMs
/** So many beginnings within `flappingMs` are flapping; it ends when nothing has changed for as long. */
export const flappingCount = 3
export const flappingMs = hourMs

export interface AlertRule {
  /** So long it must have lasted. */
  readonly delayMs: number
  /** Absent: the condition's. */
  readonly subject?: string
  /** Behind the subject: "edge-3 is back", "edge-3 was down". */
  readonly over: string
  readonly was: string
}

/** Undefined: only who looks sees it. */
const rules: Readonly<Record<ConditionKind, AlertRule | undefined>> = {
  node: { delayMs: minuteMs, over: 'is back', was: 'was down' },
  leader: { delayMs: 2 * minuteMs, subject: 'the leader', over: 'is back', was: 'was missing' },
  // The condition itself begins with the third failure in a row.
  'task-fails': { delayMs: 0, over: 'fails no more', was: 'was failing' },
  'task-waits': { delayMs: minuteMs, over: 'waits no more', was: 'was waiting' },
  update: { delayMs: 0, over: 'has no paused update any more', was: 'had its update paused' },
  disk: { delayMs: 5 * minuteMs, over: 'has room on its disk again', was: 'had a full disk' },
  port: { delayMs: minuteMs, over: 'serves its port again', was: 'did not serve a port' },
  backup: { delayMs: 0, over: 'is fresh again', was: 'was too old' },
  certificate: {
    delayMs: 0,
    over: 'has a certificate that lasts',
    was: 'was short of a certificate',
  },
  host: { delayMs: 5 * minuteMs, over: 'is in order again', was: 'was in trouble' },
  // Told with the node that is the cause. Without one, somebody has drained it: that is maintenance.
  managers: undefined,
  machine: undefined,
  'alert-target': undefined,
  agent: undefined,
}

/** Undefined also for a kind that a newer leader has told. */
export function ruleOf(kind: string): AlertRule | undefined {
  return Object.hasOwn(rules, kind) ? rules[kind as ConditionKind] : undefined
}

/** How long it must last before it is told; undefined: it is not. */
export function delayOf(view: Pick<View, 'get'>, condition: Condition): number | undefined {
  const { kind, nodeId = '', follows } = condition
  const isShutDown = kind === 'node' && view.get('node', nodeId)?.status.message === shutDownMessage
  // Who has shut it down knows. That a task cannot run without it is news.
  if (isShutDown && !follows.some((each) => each.kind === 'task-waits')) return undefined
  return ruleOf(kind)?.delayMs
}
