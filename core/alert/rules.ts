// Defines which cluster problems (conditions) trigger an alert, and after what delay. This file
// also defines the text that announces the end of each problem.

import { hourMs, minuteMs } from '../base/time.ts'
import { shutDownMessage } from '../object/node.ts'
import type { Condition, ConditionKind } from '../status/condition.ts'
import type { View } from '../store/view.ts'

/** Alert changes that occur within this interval are sent in one message. */
export const gatherMs = 10_000
/** An alert is resolved when its problem has been absent for this long. */
export const quietMs = 5 * minuteMs
/**
 * An alert counts as flapping if it fires this many times within `flappingMs`. Flapping ends after
 * `flappingMs` without a change.
 */
export const flappingCount = 3
export const flappingMs = hourMs

export interface AlertRule {
  /** How long the problem must last before the alert fires. */
  readonly delayMs: number
  /**
   * Overrides the name of the affected object in the alert. Programs that receive alerts may filter
   * on this text, so it must not change.
   */
  readonly subject?: string
  /** The form of the alert's subject to use at the start of a sentence. */
  readonly sentenceSubject?: string
  /** The phrases that follow the subject, as in "edge-3 is up again" and "edge-3 was down". */
  readonly over: string
  readonly was: string
}

/**
 * The alert rule for each kind of problem. A problem without a rule is shown in the cluster status
 * but triggers no alert.
 */
const rules: Readonly<Record<ConditionKind, AlertRule | undefined>> = {
  node: { delayMs: minuteMs, over: 'is up again', was: 'was down' },
  leader: {
    delayMs: 2 * minuteMs,
    subject: 'the leader',
    sentenceSubject: 'The leader',
    over: 'is available again',
    was: 'was unavailable',
  },
  // No delay is needed, because this problem is reported only after the task's third consecutive
  // failure.
  'task-fails': { delayMs: 0, over: 'is no longer failing', was: 'was failing' },
  'task-waits': { delayMs: minuteMs, over: 'is no longer pending', was: 'was pending' },
  // These problems are reported only after a transition has stalled for ten minutes.
  service: { delayMs: minuteMs, over: 'is running as specified again', was: 'was stalled' },
  role: { delayMs: minuteMs, over: 'has changed its role', was: 'could not change its role' },
  // A node that does not respond is soon marked as down, and a node leaves only on request.
  'node-unknown': undefined,
  'node-left': undefined,
  'access-key': { delayMs: 0, over: 'is no longer in use', was: 'had to be replaced' },
  'join-token': {
    delayMs: minuteMs,
    over: 'no longer rejects machines',
    was: 'rejected a machine',
  },
  cluster: undefined,
  update: { delayMs: 0, over: 'no longer has a paused update', was: 'had a paused update' },
  'image-update': {
    delayMs: 0,
    over: 'no longer reports this failed automatic update',
    was: 'had a failed automatic update',
  },
  'stack-source': {
    delayMs: 0,
    over: 'no longer has this problem with its source',
    was: 'had a problem with its source',
  },
  upgrade: {
    delayMs: 0,
    sentenceSubject: 'The upgrade',
    over: 'is no longer paused',
    was: 'was paused',
  },
  disk: {
    delayMs: 5 * minuteMs,
    over: 'has enough disk space again',
    was: 'was low on disk space',
  },
  port: {
    delayMs: minuteMs,
    over: 'is listening on its port again',
    was: 'could not listen on a port',
  },
  address: { delayMs: minuteMs, over: 'is held by one node again', was: 'was not working' },
  backup: {
    delayMs: 0,
    sentenceSubject: 'The last backup',
    over: 'is up to date again',
    was: 'was out of date',
  },
  'volume-copy': {
    delayMs: 5 * minuteMs,
    over: 'has its copies again',
    was: 'lacked a current copy',
  },
  'volume-move': {
    delayMs: minuteMs,
    over: 'no longer has a stalled or recently failed move',
    was: 'could not move',
  },
  'volume-failover': { delayMs: 0, over: 'has had no further failover', was: 'failed over' },
  'volume-set-aside': { delayMs: 0, over: 'has been removed', was: 'held set-aside data' },
  'volume-backup': {
    delayMs: 0,
    over: 'no longer has a backup problem',
    was: 'had a backup problem',
  },
  certificate: {
    delayMs: 0,
    over: 'has a current certificate again',
    was: 'had an expiring or expired certificate',
  },
  host: { delayMs: 5 * minuteMs, over: 'is working again', was: 'had a problem' },
  // A problem with the managers needs no alert of its own. If a manager is lost, its node is down,
  // which already triggers an alert. If no node is down, the manager was deliberately drained for
  // maintenance.
  managers: undefined,
  machine: undefined,
  // A board without a clock battery has a wrong clock after every boot, until NTP responds.
  clock: undefined,
  volume: undefined,
  // The user has started the change that is unfinished, and all sites keep working.
  authority: undefined,
  'alert-target': undefined,
  agent: undefined,
}

/**
 * Returns the alert rule for a kind of problem. Returns undefined if that kind triggers no alert or
 * is known only to a newer Skep version.
 */
export function ruleOf(kind: string): AlertRule | undefined {
  return Object.hasOwn(rules, kind) ? rules[kind as ConditionKind] : undefined
}

/**
 * Returns how long a problem must last before its alert fires, or undefined if the problem triggers
 * no alert.
 */
export function delayOf(view: Pick<View, 'get'>, condition: Condition): number | undefined {
  const { kind, nodeId = '', follows } = condition
  const isShutDown = kind === 'node' && view.get('node', nodeId)?.status.message === shutDownMessage
  // The operator already knows about a clean shutdown, so an alert is sent only if a task cannot
  // run without the node.
  if (isShutDown && !follows.some((each) => each.kind === 'task-waits')) return undefined
  return ruleOf(kind)?.delayMs
}
