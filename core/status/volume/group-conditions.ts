// Finds the problems of volume groups: their copies, moves and failovers.
// backup-conditions.ts finds the problems of their backups.

import { shellWord } from '../../base/shell-word.ts'
import { dayMs, hourMs, minuteMs } from '../../base/time.ts'
import { copyObstacle } from '../../control/volume/destinations.ts'
import { planFailover } from '../../control/volume/failover.ts'
import { groupPolicyOf } from '../../control/volume/group-policy.ts'
import { volumeUses } from '../../control/volume/volume-uses.ts'
import { hasLeft, nodeName } from '../../object/node.ts'
import { lossTexts } from '../../object/volume/data-report.ts'
import type { VolumeCopy, VolumeGroup } from '../../object/volume/volume-group.ts'
import type { View } from '../../store/view.ts'
import { beforeRestoreText, isCurrent, rankCopies, readyCopies } from '../../store/volume-copies.ts'
import { dataOn } from '../../store/volume-data.ts'
import { holdersOf, isNodeLost, nameOfNode } from '../../store/volume-groups.ts'
import { checkEach } from '../check.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'
import { asSentence, formatAge, formatClock } from '../wording.ts'
import { findBackupConditions } from './backup-conditions.ts'
import {
  aboutGroup,
  type GroupFacts,
  groupName,
  lossId,
  nodeCauses,
  phaseWords,
  withNodeNames,
} from './group-facts.ts'

/** How long a failover or a failed move is reported. Neither has a natural end. */
const recentMs = hourMs
/** A primary confirms an unchanged copy only every 15 minutes, and a round can take long. */
const copySlackMs = 45 * minuteMs
/** How long a first copy, and each later phase of a move, may take before it is a problem. */
const firstCopyMsMax = dayMs
const phaseMsMax = 10 * minuteMs

export function findGroupConditions(view: View, context: StatusContext): readonly FoundCondition[] {
  const all = view.all('volume-group')
  if (all.length === 0) return findBackupConditions(view, [], context)
  const uses = volumeUses(view)
  const groups: GroupFacts[] = []
  const describe = ({ names }: VolumeGroup): string => `volume ${names[0]}`
  const found = checkEach(all, { context, describe }, (group) => {
    if (group.isRetired === true) return []
    const facts = { group, policy: groupPolicyOf(view, group, uses) }
    groups.push(facts)
    return [
      ...copyConditions(view, facts, context),
      ...blockedFailover(view, facts),
      ...runningMove(view, group),
      ...endedMove(view, group, context),
    ]
  })
  return [...found, ...findBackupConditions(view, groups, context)]
}

function copyConditions(
  view: View,
  { group, policy }: GroupFacts,
  { nowMs }: StatusContext,
): FoundCondition[] {
  const { copies: wanted, intervalMs, uses } = policy
  if (wanted < 2 || uses.length === 0 || group.move !== undefined) return []
  const about = { ...aboutGroup(group), kind: 'volume-copy' } as const
  const subject = groupName(group)
  const primary = nameOfNode(view, group.primaryId)
  const ranked = rankCopies(view, group)
  const check = ({ nodeId, cutAtMs, cuts, error }: VolumeCopy): FoundCondition | [] => {
    const node = nameOfNode(view, nodeId)
    const common = {
      ...about,
      id: `volume-copy:${group.id}:${nodeId}`,
      title: `${subject} has no current copy on ${node}`,
      sinceMs: cutAtMs ?? group.updatedAtMs,
      causeIds: [
        ...nodeCauses(group.primaryId, nodeId),
        ...group.names.map((name) => lossId(group.primaryId, name)),
      ],
    }
    const holder = view.get('node', nodeId)
    if (holder !== undefined && hasLeft(holder)) {
      const message = `${subject} has no usable copy on ${node}, because that node has left the cluster.`
      const help = 'Unless the node joins again, Skep will make a copy on another suitable node.'
      return { ...common, message, help }
    }
    const lacking = group.names.filter((name) => !cuts?.some((each) => each.name === name))
    const missed = cuts === undefined ? subject : groupName({ ...group, names: lacking })
    const gap = cuts === undefined ? 'incomplete' : `usable, but lacks ${missed}`
    const age = cutAtMs === undefined ? gap : `${formatAge(nowMs - cutAtMs)} old`
    const isBeforeRestore = ranked.some((each) => each.nodeId === nodeId && !isCurrent(each))
    const caveat = isBeforeRestore ? ` That copy ${beforeRestoreText}.` : ''
    if (error !== undefined && !isNodeLost(view, nodeId)) {
      // The last error of a primary that is down may no longer apply.
      const reason = isNodeLost(view, group.primaryId) ? `${primary} is down` : error
      const message = `${subject} cannot be copied from ${primary} to ${node}: ${asSentence(withNodeNames(view, group, reason))} The copy is ${age}.${caveat}`
      return { ...common, message, help: 'Correct the cause. Skep retries automatically.' }
    }
    const [loss] = group.names.flatMap((name) => dataOn(view, nodeId, name)?.loss ?? [])
    if (loss !== undefined && cutAtMs !== undefined) {
      const message = `${subject} has a copy on ${node} that ${lossTexts[loss]}.`
      return {
        ...common,
        message,
        help: loss === 'missing' ? 'Skep is making the copy again.' : `Check the disk on ${node}.`,
      }
    }
    const help = isNodeLost(view, nodeId)
      ? `Skep updates the copy when ${node} returns.`
      : `No update has failed, but a large volume or a slow link from ${primary} can take long.`
    if (cutAtMs === undefined && isNodeLost(view, nodeId)) {
      const message = `${missed} has no copy on ${node}, because that node is down.`
      return { ...common, message, help: 'Skep makes the copy when a suitable node is available.' }
    }
    if (cutAtMs === undefined) {
      const message = `${missed} is being copied from ${primary} to ${node} for the first time.`
      return { ...common, message, help, expectedUntilMs: group.updatedAtMs + firstCopyMsMax }
    }
    const dueMs = cutAtMs + 2 * intervalMs + copySlackMs
    if (!isNodeLost(view, nodeId) && nowMs < dueMs) {
      const message = `${subject} was restored or replaced on ${primary}, and its copy on ${node} still has the earlier files. It cannot take over automatically before its update.`
      return isBeforeRestore ? { ...common, message, help, expectedUntilMs: dueMs } : []
    }
    const message = `${subject} has a copy on ${node} that is ${age} and is not being updated. Newer changes are lost if ${primary} fails.${caveat}`
    return { ...common, message, help }
  }
  const found = group.copies.flatMap(check)
  if (group.copies.length + 1 >= wanted) return found
  const reasons = view
    .all('node')
    .filter(({ id }) => id !== group.primaryId && !holdersOf(group).includes(id))
    .map((node) => copyObstacle(view, { group, uses }, node) ?? `${nodeName(node)} is unavailable`)
  const why = reasons.length === 0 ? '' : `: ${[...new Set(reasons)].sort().slice(0, 3).join('; ')}`
  const missing = {
    ...about,
    id: `volume-copy:${group.id}`,
    title: `${subject} has too few copies`,
    message: `${subject} is stored on ${group.copies.length + 1} of the ${wanted} requested nodes, because no other node can take a copy${why}`,
    sinceMs: group.updatedAtMs,
    causeIds: nodeCauses(group.primaryId),
    help: 'Provide another node that can run the service, or give the service the label skep.volume.copies with a lower number.',
  }
  return [...found, missing]
}

function blockedFailover(view: View, { group, policy }: GroupFacts): FoundCondition[] {
  if (policy.failoverMs === undefined || group.move !== undefined) return []
  // While the primary is up, it soon confirms the label, and other conditions report missing copies.
  const isPreparing = group.lease === 'requested' || !readyCopies(view, group).some(isCurrent)
  if (isPreparing && !isNodeLost(view, group.primaryId)) return []
  const reason = planFailover(view, group, policy).obstacle
  if (reason === undefined) return []
  const about = aboutGroup(group)
  return [
    {
      ...about,
      id: `volume-copy:${group.id}:failover`,
      kind: 'volume-copy',
      title: `${groupName(group)} cannot fail over`,
      message: `${groupName(group)} cannot fail over automatically, because ${reason}`,
      sinceMs: group.updatedAtMs,
      causeIds: nodeCauses(group.primaryId),
    },
  ]
}

function runningMove(view: View, group: VolumeGroup): FoundCondition[] {
  const { move, primaryId, updatedAtMs } = group
  if (move === undefined) return []
  const { toNodeId, cause, phase, startedAtMs } = move
  const about = aboutGroup(group)
  const { error } = group.copies.find(({ nodeId }) => nodeId === toNodeId) ?? {}
  const moving = `${groupName(group)} is moving from ${nameOfNode(view, primaryId)} to ${nameOfNode(view, toNodeId)}`
  const isCopying = phase === 'copying'
  const cancel =
    cause === 'drain'
      ? `node update --availability active ${shellWord(nameOfNode(view, primaryId))}`
      : `volume mv --cancel ${shellWord(about.subject)}`
  const untilMs = isCopying ? startedAtMs + firstCopyMsMax : updatedAtMs + phaseMsMax
  return [
    {
      ...about,
      id: `volume-move:${group.id}`,
      kind: 'volume-move',
      title: moving,
      message: `${moving} (${phaseWords[phase]})${error === undefined ? '' : `, but the last attempt failed: ${withNodeNames(view, group, error)}`}`,
      sinceMs: startedAtMs,
      isUrgent: !isCopying,
      help: `The data on the old node is intact, and Skep repeats any attempt that fails. To abandon the move, run "agent ${cancel}".`,
      causeIds: nodeCauses(primaryId, toNodeId),
      ...(error === undefined ? { expectedUntilMs: untilMs } : {}),
    },
  ]
}

function endedMove(view: View, group: VolumeGroup, context: StatusContext): FoundCondition[] {
  const { lastMove, move } = group
  if (lastMove === undefined || lastMove.isCancelled === true) return []
  if (context.nowMs - lastMove.atMs >= recentMs) return []
  const { atMs, cause, error, copyAgeMs = 0 } = lastMove
  const about = { ...aboutGroup(group), sinceMs: atMs }
  const subject = groupName(group)
  const [from, to] = [nameOfNode(view, lastMove.fromNodeId), nameOfNode(view, lastMove.toNodeId)]
  const route = `from ${from} to ${to} at ${formatClock(atMs, context)}`
  const ends = 'This report ends one hour after the event.'
  if (error !== undefined && move === undefined) {
    const title = `${subject} could not move to ${to}`
    const message = `${subject} could not move ${route}: ${error}`
    const help = `The data is still on ${from}. ${ends}`
    return [{ ...about, id: `volume-move:${group.id}`, kind: 'volume-move', title, message, help }]
  }
  if (error !== undefined || cause !== 'failover') return []
  const isLossless = lastMove.losslessEpoch !== undefined
  const isAway = isNodeLost(view, lastMove.fromNodeId)
  const loss = isLossless
    ? `Nothing was lost, because ${from} sent its last changes when it shut down.`
    : `The copy was ${formatAge(copyAgeMs)} old when ${from} was lost, so the changes of that period are missing.`
  return [
    {
      ...about,
      id: `volume-failover:${group.id}`,
      kind: 'volume-failover',
      title: `${subject} has failed over to ${to}`,
      message: `${subject} failed over ${route}. ${loss}`,
      help: isAway
        ? `If ${from} returns, Skep sets its data aside in a separate volume. ${ends}`
        : ends,
      ...(isLossless && !isAway && { isNote: true }),
    },
  ]
}
