// Defines the verdict, which tells a worker whether its cluster is healthy. A verdict holds only the
// kinds and numbers of the problems, so a stolen worker learns no names from it.

import type { NodeId } from '../base/id.ts'
import type { View } from '../store/view.ts'
import type {
  Condition,
  ConditionKind,
  FoundCondition,
  Status,
  StatusContext,
  Verdict,
} from './condition.ts'
import { formatCount } from './wording.ts'

/** The kinds of problems that a node finds about itself. */
const selfReported: readonly ConditionKind[] = ['disk', 'port', 'machine']

/** Summarizes the status for a worker. The worker's own reports are left out, because it has them. */
export function verdictOf(status: Status, workerId: NodeId): Verdict {
  const isOwn = ({ kind, nodeId, follows }: Condition): boolean =>
    nodeId === workerId && selfReported.includes(kind) && follows.length === 0
  const problems = status.conditions.filter((each) => !isOwn(each))
  return {
    kinds: [...new Set(problems.map(({ kind }) => kind))],
    problemCount: problems.length + status.moreCount,
    isUrgent: problems.some(({ isUrgent }) => isUrgent),
    transitionCount: status.transitions.length,
  }
}

const kindWords: ReadonlyMap<string, string> = new Map<ConditionKind, string>([
  ['leader', 'the cluster has no leader'],
  ['managers', 'a manager is unreachable'],
  ['node', 'a node is down'],
  ['node-unknown', 'a node is not responding'],
  ['node-left', 'a node has left'],
  ['access-key', 'an access key must be replaced'],
  ['join-token', 'a machine cannot join'],
  ['role', 'a promotion or demotion has not finished'],
  ['task-fails', 'a task is failing'],
  ['task-waits', 'a task is pending'],
  ['service', 'a service is not running as specified'],
  ['update', 'an update is paused'],
  ['image-update', 'an automatic image update has failed'],
  ['stack-source', 'a stack cannot follow its source'],
  ['upgrade', 'an upgrade of the agents is paused or waiting'],
  ['disk', 'a disk is almost full'],
  ['port', 'a published port is unavailable'],
  ['address', 'a floating address is not working'],
  ['machine', 'a node has a system problem'],
  ['volume', 'a task may be separated from its data'],
  ['volume-copy', 'a volume lacks a current copy'],
  ['volume-move', 'a move of a volume has stalled or failed'],
  ['volume-failover', 'a volume has failed over'],
  ['volume-set-aside', 'data has been set aside'],
  ['volume-backup', 'the backups of a volume are not working'],
  ['clock', 'a clock is wrong'],
  ['host', 'a host name is not working'],
  ['certificate', 'a certificate is expiring or has expired'],
  ['authority', 'a certificate authority needs attention'],
  ['backup', 'the last backup is out of date'],
  ['alert-target', 'alerts cannot be delivered'],
])

/** On a worker, reports what its manager says about the rest of the cluster. */
export function findVerdictConditions(
  _view: View,
  { alone, managerVerdict: answer, nowMs }: StatusContext,
): readonly FoundCondition[] {
  if (alone?.type !== 'worker' || answer === undefined || answer.type === 'unsupported') return []
  const common = { kind: 'cluster', subject: 'the cluster', isUrgent: false, follows: [] } as const
  const help = 'Run "agent status" on a manager to see the details.'
  if (answer.type === 'failed') {
    const title = 'The rest of the cluster could not be checked'
    const message = `${title}: ${answer.reason}`
    return [{ ...common, id: 'cluster:unchecked', title, message, sinceMs: answer.sinceMs, help }]
  }
  const { kinds, problemCount, isUrgent, transitionCount } = answer.verdict
  const list = kinds.map((kind) => kindWords.get(kind) ?? `a problem of the kind "${kind}"`)
  const problems = {
    ...common,
    id: 'cluster:problems',
    title: 'The cluster has a problem',
    message: `The cluster has ${formatCount(problemCount, 'problem')}: ${list.join('; ')}.`,
    sinceMs: answer.sinceMs,
    isUrgent,
    help,
  }
  const transitions = {
    ...common,
    id: 'cluster:transitions',
    title: 'The cluster is changing',
    message: 'Services or nodes of the cluster are changing.',
    sinceMs: nowMs,
    // The manager decides when a transition has become a problem.
    expectedUntilMs: Infinity,
    help,
  }
  return [...(problemCount > 0 ? [problems] : []), ...(transitionCount > 0 ? [transitions] : [])]
}
