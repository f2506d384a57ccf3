// Finds nodes that are down, managers that are unreachable, and the loss of quorum.

import { hasLeft, type Node, nodeName, silentMessage } from '../object/node.ts'
import { agentOf, levelFault } from '../store/level.ts'
import type { View } from '../store/view.ts'
import type { Circumstances, Found } from './condition.ts'
import { formatClock } from './wording.ts'

export function findNodeConditions(view: View, circumstances: Circumstances): readonly Found[] {
  const nodes = view.all('node')
  const managers = nodes.filter(({ memberId }) => memberId !== undefined)
  const { leaderlessSinceMs, silentManagers } = circumstances
  const away = [
    ...nodes.filter(isMissed).map((node) => nodeDown(node, circumstances)),
    ...managers.flatMap((node) => {
      const sinceMs = node.status.state === 'down' ? undefined : silentManagers?.get(node.id)
      return sinceMs === undefined ? [] : [managerSilent(view, node, sinceMs)]
    }),
  ]
  // Without a leader, nodes are not marked as down, so the remaining managers cannot be counted
  // from the store.
  if (leaderlessSinceMs !== undefined) {
    return [...away, noLeader(managers.length, { ...circumstances, sinceMs: leaderlessSinceMs })]
  }
  const lost = managers.filter(
    ({ id, status }) => status.state === 'down' || silentManagers?.has(id) === true,
  )
  // A manager whose container engine has failed cannot run tasks, but it still votes.
  const voteless = lost.filter((node) => !hasFault(node) || silentManagers?.has(node.id) === true)
  return [...away, ...managersLeft(managers.length, voteless)]
}

/**
 * Reports whether a node is down unexpectedly. A drained node is considered to be under
 * maintenance.
 */
export function isMissed(node: Node): boolean {
  return node.status.state === 'down' && node.spec.availability !== 'drain' && !hasLeft(node)
}

export function downSinceMs({ status, updatedAtMs }: Node): number {
  return status.downAtMs ?? updatedAtMs
}

/** Reports whether a node is reachable but has itself reported that it cannot run tasks. */
function hasFault({ status }: Node): boolean {
  return status.state === 'down' && status.downAtMs === undefined
}

function nodeDown(node: Node, circumstances: Circumstances): Found {
  const subject = nodeName(node)
  const sinceMs = downSinceMs(node)
  const { message = silentMessage } = node.status
  const why = message === silentMessage || message === '' ? '' : `: ${message}`
  return {
    id: `node:${node.id}`,
    kind: 'node',
    subject,
    nodeId: node.id,
    title: `${subject} is down`,
    message: `${subject} is down since ${formatClock(sinceMs, circumstances)}${why}`,
    sinceMs,
    isUrgent: true,
    follows: [],
    ...(hasFault(node)
      ? commandOn(node, 'info')
      : { help: 'It comes back by itself, once it has power and a network.' }),
  }
}

/**
 * Returns a command that runs on the agent of the given node. A node chooses its own host name, so
 * a name with shell metacharacters is never used.
 */
export function commandOn(node: Node, words: string): Pick<Found, 'command'> {
  const isPlain = (host = ''): boolean => /^\w[\w.-]*$/.test(host)
  const host = [node.description?.hostname, node.status.address].find(isPlain)
  return host === undefined ? {} : { command: `agent --host ssh://root@${host} ${words}` }
}

function managerSilent(view: View, node: Node, sinceMs: number): Found {
  const subject = nodeName(node)
  const title = `${subject} does not answer as a manager`
  const behind = levelFault(view, agentOf(node))
  return {
    id: `manager:${node.id}`,
    kind: 'managers',
    subject,
    nodeId: node.id,
    title,
    message: behind === undefined ? title : `${title}: ${behind}`,
    sinceMs,
    isUrgent: false,
    follows: [],
    ...(behind === undefined ? commandOn(node, 'status') : {}),
  }
}

function quorumOf(managerCount: number): number {
  return Math.floor(managerCount / 2) + 1
}

function managersLeft(managerCount: number, lost: readonly Node[]): readonly Found[] {
  const oldestFirst = lost.toSorted(
    (a, b) => downSinceMs(a) - downSinceMs(b) || (a.id < b.id ? -1 : 1),
  )
  const last = oldestFirst.at(-1)
  const leftCount = managerCount - lost.length
  const spareCount = leftCount - quorumOf(managerCount)
  // With fewer managers than a quorum there would be no leader, so some must have returned without
  // being marked as ready yet.
  if (last === undefined || spareCount < 0) return []
  if (spareCount > 0 && !lost.some(isMissed)) return []
  const subject = `${leftCount} of ${managerCount} managers`
  const summary =
    spareCount === 0
      ? 'one more loss, and nothing can be changed'
      : `${spareCount} more may be lost`
  return [
    {
      id: 'managers',
      kind: 'managers',
      subject,
      title: `${subject} are left`,
      message: `${subject} are left: ${summary}`,
      sinceMs: downSinceMs(last),
      isUrgent: false,
      follows: [],
      help: `Bring ${oldestFirst.map(nodeName).join(' and ')} back, or promote another node.`,
      causeIds: oldestFirst.flatMap(({ id }) => [`node:${id}`, `manager:${id}`]),
    },
  ]
}

function noLeader(
  managerCount: number,
  { sinceMs, ...circumstances }: Circumstances & { readonly sinceMs: number },
): Found {
  const title = 'no manager leads'
  return {
    id: 'leader',
    kind: 'leader',
    subject: 'no manager',
    title,
    message: `${title} since ${formatClock(sinceMs, circumstances)}: what runs goes on, and nothing can be changed`,
    sinceMs,
    isUrgent: true,
    follows: [],
    help: `${quorumOf(managerCount)} of ${managerCount} managers must run and reach each other. If the others are lost for good, see what it means to go on alone:`,
    command: 'agent recover --dry-run',
  }
}
