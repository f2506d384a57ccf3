// Finds the nodes that are neither down nor known to be in order: nodes whose state is unknown, nodes
// that have left, and nodes whose promotion, demotion or replacement has not finished.

import { formerNodeOf } from '../control/replace/former-node.ts'
import { isRestarting } from '../object/agent-restart.ts'
import { hasLeft, type Node, nodeName } from '../object/node.ts'
import { upgradeId } from '../object/upgrade.ts'
import { trialOf } from '../object/upgrade-state.ts'
import type { View } from '../store/view.ts'
import { roleChangeMs, votersOf } from '../store/voters.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { groupMark } from './groups.ts'
import { commandOn, displayName } from './node-conditions.ts'
import { natAdvice } from './promotion-warnings.ts'
import { patienceMs } from './service-progress.ts'
import { formatNames } from './wording.ts'

export function findMemberConditions(
  view: View,
  context: StatusContext,
): readonly FoundCondition[] {
  if (context.alone !== undefined) return []
  const nodes = view.all('node')
  // trust-conditions.ts reports the nodes that are silent because trust is missing.
  const untrusted = new Set(context.untrustedNodes?.map(({ id }) => id))
  const inService = nodes.filter(({ spec }) => spec.availability !== 'drain')
  const unknown = inService.filter((node) => isUnknown(node) && !untrusted.has(node.id))
  // upgrade-conditions.ts has one entry for a whole batch.
  const upgrade = view.get('upgrade', upgradeId)
  const batch = unknown.filter((node) => isRestarting(node) && trialOf(upgrade, node.id))
  const voterIds = votersOf(view, context).map(({ id }) => id)
  const isMidway = (node: Node): boolean =>
    node.spec.role === 'manager' ? !voterIds.includes(node.id) : node.memberId !== undefined
  const needingLeader = [
    ...inService.filter(hasLeft).map(nodeLeft),
    ...nodes.flatMap((node) => replacing(view, node)),
    ...nodes
      .filter((node) => isReady(node) && isMidway(node))
      .map((node) => roleChanging(view, node, context)),
    ...nodes.flatMap(promotedWhileDown),
  ]
  return [
    ...unknown
      .filter((node) => batch.length < 2 || !batch.includes(node))
      .map((node) => nodeUnknown(node, context)),
    ...nodesUnconfirmed(inService.filter(isReady), context),
    ...(context.leaderlessSinceMs === undefined
      ? needingLeader
      : needingLeader.map(awaitingLeader)),
  ]
}

/** Without a leader, the suggested command would fail, and could be mistaken for a way to regain the quorum. */
function awaitingLeader({ command: _command, ...condition }: FoundCondition): FoundCondition {
  return { ...condition, help: 'This cannot change until the cluster has a leader again.' }
}

function isReady({ status }: Node): boolean {
  return status.state === 'ready'
}

function isUnknown({ status }: Node): boolean {
  return status.state !== 'ready' && status.state !== 'down'
}

function common(node: Node, kind: FoundCondition['kind']) {
  return {
    id: `${kind}:${node.id}`,
    kind,
    subject: nodeName(node),
    nodeId: node.id,
    sinceMs: node.updatedAtMs,
    isUrgent: false,
    follows: [],
  }
}

function replacing(view: View, node: Node): readonly FoundCondition[] {
  if (node.replacement?.isFinished !== false) return []
  const { oldId, oldHostname, startedAtMs } = node.replacement
  const title = `${nodeName(node)} has not finished replacing ${oldHostname}`
  const isObsolete =
    view.get('node', oldId)?.status.state === 'ready' || formerNodeOf(view, oldId) === undefined
  return [
    {
      ...common(node, 'node-replacement'),
      title,
      message: `${title}, so it runs no tasks.`,
      sinceMs: startedAtMs,
      help: isObsolete
        ? `${oldHostname} has returned or can no longer be replaced. Cancel the replacement:`
        : 'Unless the command is still running, repeat it:',
      command: `agent node replace ${isObsolete ? '--cancel ' : ''}${oldId} ${node.id}`,
    },
  ]
}

function nodeUnknown(node: Node, { leaderlessSinceMs }: StatusContext): FoundCondition {
  const name = displayName(node)
  const groupOf = (key: string, predicate: string): Pick<FoundCondition, 'group'> =>
    node.memberId === undefined
      ? {
          group: {
            id: `node-unknown${groupMark}:${key}`,
            subject: 'several nodes',
            predicate,
            nodeName: name,
          },
        }
      : {}
  if (node.description === undefined) {
    return {
      ...common(node, 'node-unknown'),
      title: `${name} is joining`,
      ...groupOf('joining', 'are joining'),
      message: `${name} is joining the cluster and has not connected yet.`,
      expectedUntilMs: node.createdAtMs + patienceMs,
    }
  }
  if (isRestarting(node)) {
    const fate =
      leaderlessSinceMs === undefined
        ? ', and its tasks are replaced if the agent is not back within a minute'
        : ''
    return {
      ...common(node, 'node-unknown'),
      title: `${name} is restarting its agent`,
      ...groupOf('restarting', 'are restarting their agents'),
      message: `${name} is restarting its agent. Its containers keep running${fate}.`,
      // The leader marks the node as down if the agent does not return.
      expectedUntilMs: Infinity,
    }
  }
  return {
    ...common(node, 'node-unknown'),
    title: `${name} is not responding`,
    ...groupOf('silent', 'are not responding'),
    message: `${name} is not responding, so the state of its tasks is unknown.`,
    help: `${name} rejoins automatically when it can reach a manager. Otherwise it is marked as down shortly.`,
  }
}

/**
 * A node that has left is unreachable, so it counts as a problem until the operator confirms that
 * it is no longer expected. The suggested command drains the node, because that loses nothing.
 */
function nodeLeft(node: Node): FoundCondition {
  const name = displayName(node)
  return {
    ...common(node, 'node-left'),
    title: `${name} has left the cluster`,
    message: `${name} has left the cluster but is still listed as a node.`,
    help: `If no service needs a volume on ${name}, remove it from the list with "agent node rm ${node.id}". To keep it in the list without this problem, run:`,
    command: `agent node update --availability drain ${node.id}`,
  }
}

/**
 * A new leader inherits the states of nodes and tasks from the log, where they may be years old.
 * They can be trusted only after each node has opened a session with that leader.
 */
function nodesUnconfirmed(
  ready: readonly Node[],
  { leaderReport, leaderlessSinceMs, nowMs }: StatusContext,
): readonly FoundCondition[] {
  if (leaderReport === undefined || leaderlessSinceMs !== undefined) return []
  if (leaderReport.type === 'unsupported') return []
  const awaitedIds = leaderReport.type === 'report' ? new Set(leaderReport.awaitedIds) : undefined
  const awaited = ready.filter(({ id }) => awaitedIds?.has(id) ?? true)
  if (awaited.length === 0) return []
  const names = formatNames(awaited.map(displayName).sort())
  return [
    {
      id: 'unconfirmed',
      kind: 'node-unknown',
      subject: 'the leader',
      title: 'The leader is waiting for nodes',
      message: `The leader is waiting for a report from ${names}, so the state of the tasks there is not confirmed.`,
      sinceMs: nowMs,
      // The leader marks a node as down if the node does not report.
      expectedUntilMs: Infinity,
      isUrgent: false,
      follows: [],
      help: 'If this lasts longer than a minute, run "agent doctor" there.',
    },
  ]
}

function roleChanging(
  view: View,
  node: Node,
  { silentManagers, nowMs }: StatusContext,
): FoundCondition {
  const isPromoted = node.spec.role === 'manager'
  const name = displayName(node)
  const silent = view
    .all('node')
    .filter(({ id, spec }) => spec.role === 'manager' && silentManagers?.has(id))
  const isSuspect = (isPromoted ? natAdvice(view, node) : silent).length > 0
  const expectedUntilMs = node.updatedAtMs + (isSuspect ? roleChangeMs : patienceMs)
  return {
    ...common(node, 'role'),
    title: `${name} has not finished changing its role`,
    message: isPromoted
      ? `${name} is being promoted and does not vote as a manager yet.`
      : `${name} is being demoted and is still a manager.`,
    expectedUntilMs,
    ...(nowMs < expectedUntilMs ? {} : stalledRoleAdvice(node, silent)),
  }
}

/** The node becomes a manager whenever it returns, which may be long after the command. */
function promotedWhileDown(node: Node): readonly FoundCondition[] {
  const isWaiting = node.spec.role === 'manager' && node.memberId === undefined
  if (!isWaiting || node.status.state !== 'down' || hasLeft(node)) return []
  const name = displayName(node)
  return [
    {
      ...common(node, 'role'),
      title: `${name} has not finished changing its role`,
      message: `${name} becomes a manager when it returns.`,
      help: 'To cancel its promotion, run:',
      command: `agent node demote ${node.id}`,
    },
  ]
}

/** A worker needs no open port, so its promotion is often the first thing that does. */
function stalledRoleAdvice(
  node: Node,
  silent: readonly Node[],
): Pick<FoundCondition, 'help' | 'command'> {
  if (node.spec.role !== 'manager') {
    if (silent.length === 0) return commandOn(node, 'status')
    return {
      help: `The quorum needs it while ${formatNames(silent.map(displayName))} cannot vote. If that is permanent, run:`,
      command: `agent node demote ${silent.map(({ id }) => id).join(' ')}`,
    }
  }
  return {
    help: `The other managers must be able to connect to ${displayName(node)}. If NAT or a firewall prevents that, demote the node. Otherwise, run:`,
    ...commandOn(node, 'status'),
  }
}
