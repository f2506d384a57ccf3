// Finds nodes that are down, managers that are unreachable, and the loss of quorum.

import { nodesOfAny } from '../control/absence.ts'
import { notRestartedMessage } from '../object/agent-restart.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import {
  hasFault,
  hasLeft,
  type Node,
  nodeName,
  shutDownMessage,
  silentMessage,
  troubleKeyOf,
} from '../object/node.ts'
import { agentOf, levelFault } from '../store/level.ts'
import { commandOnNode } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'
import { quorumOf, votersOf } from '../store/voters.ts'
import { formatChoices } from './choices.ts'
import type { FoundCondition, StatusContext } from './condition.ts'
import { groupMark } from './groups.ts'
import { mayBeBehindNat, natAdvice } from './promotion-warnings.ts'
import { findAffectedServices } from './quorum-services.ts'
import { watchedServices } from './watched-services.ts'
import { formatClock, formatCount, formatNames } from './wording.ts'

export function findNodeConditions(
  view: View,
  circumstances: StatusContext,
): readonly FoundCondition[] {
  const nodes = view.all('node')
  const managers = votersOf(view, circumstances)
  const { leaderlessSinceMs, silentManagers } = circumstances
  // trust-conditions.ts reports the nodes that are down because trust is missing.
  const untrusted = new Set(circumstances.untrustedNodes?.map(({ id }) => id))
  const stranded = strandedNodes(view)
  const down = nodes
    .filter((node) => isUnexpectedlyDown(node) && !untrusted.has(node.id))
    .map((node) => ({
      ...nodeDown(view, node, managers, circumstances),
      ...outageOf(node, stranded.get(node)),
    }))
  // Only a leader marks nodes as down. Without a leader, the store therefore does not show how many
  // managers remain.
  if (leaderlessSinceMs !== undefined) {
    const leader = noLeader(view, managers, { ...circumstances, sinceMs: leaderlessSinceMs })
    return [...down, { ...leader, follows: findAffectedServices(view, circumstances) }]
  }
  const silent = nodes.flatMap((node) => {
    const sinceMs = node.status.state === 'down' ? undefined : silentManagers?.get(node.id)
    return sinceMs === undefined ? [] : [silentManager(view, node, sinceMs, circumstances)]
  })
  const lost = managers.filter(
    ({ id, status }) => status.state === 'down' || silentManagers?.has(id) === true,
  )
  // A manager whose container engine has failed cannot run tasks, but it still votes in Raft.
  const voteless = lost.filter((node) => !hasFault(node) || silentManagers?.has(node.id) === true)
  return [...down, ...silent, ...managersLeft(managers.length, voteless)]
}

/** Returns the host name of a node, or its address if the node has not described itself yet. */
export function displayName(node: Node): string {
  const { address = '' } = node.status
  return node.description === undefined && address !== '' ? `node at ${address}` : nodeName(node)
}

/**
 * Reports whether a node is down unexpectedly. A drained node is considered to be under
 * maintenance.
 */
export function isUnexpectedlyDown(node: Node): boolean {
  return node.status.state === 'down' && node.spec.availability !== 'drain' && !hasLeft(node)
}

export function downSinceMs({ status, updatedAtMs }: Node): number {
  return status.downAtMs ?? updatedAtMs
}

/** Maps the nodes of each global service that has no node left to the name of its stack, or else its own. */
function strandedNodes(view: View): ReadonlyMap<Node, string> {
  if (!view.all('node').some(isUnexpectedlyDown)) return new Map()
  const pairs = watchedServices(view).flatMap(({ spec }) => {
    const nodes = nodesOfAny(view, [spec]).filter((node) => node.spec.availability !== 'drain')
    if (nodes.some(({ status }) => status.state !== 'down')) return []
    return nodes.map((node) => [node, spec.labels[namespaceLabel] ?? spec.name] as const)
  })
  return new Map(pairs.sort(([, a], [, b]) => (a < b ? 1 : -1)))
}

/** The last nodes of a service form a group of their own, so that its loss sends a new alert. */
function outageOf(node: Node, lost: string | undefined): Pick<FoundCondition, 'group'> {
  if (node.memberId !== undefined || hasFault(node)) return {}
  return {
    group: {
      id: `node${groupMark}${lost ? `:${lost}` : ''}`,
      subject: `the outage of ${lost ? `the nodes of ${lost}` : 'several nodes'}`,
      predicate: `are down${lost ? `, which leaves a service of ${lost} without a connected node` : ''}`,
      nodeName: displayName(node),
      help: 'They rejoin automatically when they have power and a network connection. To list them, run:',
      command: 'agent node ls',
    },
  }
}

function nodeDown(
  view: View,
  node: Node,
  managers: readonly Node[],
  circumstances: StatusContext,
): FoundCondition {
  const name = displayName(node)
  const sinceMs = downSinceMs(node)
  const { message = silentMessage } = node.status
  const why = message === silentMessage || message === '' ? '' : `: ${message}`
  // The managers cannot distinguish a shutdown from `agent stop`.
  const afterStop =
    message === shutDownMessage ? ' After "agent stop", run "agent start" there.' : ''
  // The leader calls a lost node, but cannot do so through NAT.
  const up = managers.filter(({ status }) => status.state !== 'down')
  const knowsNoManager = up.length > 0 && up.every(({ createdAtMs }) => createdAtMs > sinceMs)
  const comeback = knowsNoManager
    ? `${name} knows none of the managers that are up. If they cannot connect to it, as behind NAT, run "agent reconnect ADDRESS" there with the address of one.`
    : `${name} rejoins automatically when it has power and a network connection.`
  const help =
    message === notRestartedMessage
      ? `Its containers may still run beside their replacements. Start the agent on ${name}, for example with "systemctl start skep".`
      : `${comeback}${afterStop}`
  return {
    id: `node:${node.id}`,
    kind: 'node',
    subject: nodeName(node),
    nodeId: node.id,
    title: `${name} is down`,
    message: `${name} has been down since ${formatClock(sinceMs, circumstances)}${why}`,
    sinceMs,
    isUrgent: true,
    follows: [],
    ...(hasFault(node) ? { command: commandOnNode(view, node, 'agent info') } : { help }),
  }
}

/**
 * Returns a command that addresses the agent of a manager which the other managers may not reach. Each node chooses
 * its own host name, so the name is not trusted. A host name with shell metacharacters is never put
 * into the command.
 */
export function commandOn(node: Node, words: string): Pick<FoundCondition, 'command'> {
  const isPlain = (host = ''): boolean => /^\w[\w.-]*$/.test(host)
  const host = [node.description?.hostname, node.status.address].find(isPlain)
  return host === undefined ? {} : { command: `agent --host ssh://root@${host} ${words}` }
}

/** Describes a manager that does not respond to the leader, with the cause if that is known. */
function silentManager(
  view: View,
  node: Node,
  sinceMs: number,
  { leaderReport }: StatusContext,
): FoundCondition {
  const name = displayName(node)
  const titled = (title: string): FoundCondition => ({
    id: `manager:${node.id}`,
    kind: 'managers',
    subject: nodeName(node),
    nodeId: node.id,
    title,
    message: title,
    sinceMs,
    isUrgent: false,
    follows: [],
  })
  const unreachable = titled(`${name} is unreachable as a manager`)
  const behind = levelFault(view, agentOf(node))
  if (behind !== undefined) return { ...unreachable, message: `${unreachable.title}: ${behind}` }
  const report = leaderReport?.type === 'report' ? leaderReport : undefined
  const [disk] = node.description?.isDiskReadOnly === true ? (node.description.findings ?? []) : []
  if (disk !== undefined && report?.awaitedIds.includes(node.id) !== true) {
    const causeIds = [`${troubleKeyOf.finding(disk)}:${node.id}`]
    return { ...titled(`${name} cannot act as a manager until its disk is writable`), causeIds }
  }
  // Without autolock, a manager uses its worker key for another reason, such as a damaged key file.
  if (view.cluster()?.spec.encryption.autoLockManagers && report?.lockedIds?.includes(node.id)) {
    return {
      ...titled(`${name} is locked`),
      message: `${name} is locked and cannot act as a manager until you enter the unlock key.`,
      ...commandOn(node, 'unlock'),
    }
  }
  const [nat] = natAdvice(view, node)
  const help = nat === undefined ? {} : { help: `${nat} Otherwise, run:` }
  return { ...unreachable, ...help, ...commandOn(node, 'status') }
}

/** Returns a note for a working cluster with two managers, which tolerates no manager failure. */
export function pairNotes(view: View, context: StatusContext): readonly string[] {
  if (context.alone !== undefined || context.leaderlessSinceMs !== undefined) return []
  if (votersOf(view, context).length !== 2) return []
  return [
    'The cluster has two managers. If either fails, no task moves and you cannot make changes. To prevent that, add a third with "agent join --availability drain" and the manager token.',
  ]
}

function managersLeft(managerCount: number, lost: readonly Node[]): readonly FoundCondition[] {
  const oldestFirst = lost.toSorted(
    (a, b) => downSinceMs(a) - downSinceMs(b) || (a.id < b.id ? -1 : 1),
  )
  const last = oldestFirst.at(-1)
  const leftCount = managerCount - lost.length
  const spareCount = leftCount - quorumOf(managerCount)
  // At this point the cluster has a leader, so it must have a quorum. If fewer managers than a
  // quorum were counted, some managers have returned but are not marked as ready yet.
  if (last === undefined || spareCount < 0) return []
  if (spareCount > 0 && !lost.some(isUnexpectedlyDown)) return []
  const subject = `${leftCount} of ${managerCount} managers`
  const summary =
    spareCount === 0
      ? 'If one more manager fails, the cluster loses quorum and you cannot make changes.'
      : `The cluster can tolerate ${formatCount(spareCount, 'more manager failure')}.`
  return [
    {
      id: 'managers',
      kind: 'managers',
      subject,
      title: `${subject} are reachable`,
      message: `${subject} are reachable. ${summary}`,
      sinceMs: downSinceMs(last),
      isUrgent: false,
      follows: [],
      help: `Bring ${oldestFirst.map(displayName).join(' and ')} back online. A promotion alone does not replace a manager that is permanently lost: demote that manager first, and then promote another node.`,
      causeIds: oldestFirst.flatMap(({ id }) => [`node:${id}`, `manager:${id}`]),
    },
  ]
}

function noLeader(
  view: View,
  managers: readonly Node[],
  { sinceMs, ...circumstances }: StatusContext & { readonly sinceMs: number },
): FoundCondition {
  const isLocking = view.cluster()?.spec.encryption.autoLockManagers === true
  const { silentManagers, workerKeyIds = [] } = circumstances
  const locked = managers.filter(({ id }) => isLocking && workerKeyIds.includes(id))
  const { detail, remedy } = explainQuorum(managers, silentManagers, locked)
  const head = {
    id: 'leader',
    kind: 'leader',
    subject: 'no manager',
    title: 'The cluster has no leader',
    message: `The cluster has had no leader since ${formatClock(sinceMs, circumstances)}${detail}. Containers keep running, but you cannot make changes.`,
    sinceMs,
    isUrgent: true,
    follows: [],
  } as const
  const reachable = managers.filter(({ id }) => !silentManagers?.has(id))
  if (managers.length === 1 && reachable.length === 1) {
    const help = 'The only manager is still starting or is overloaded. Check its load and its disk.'
    return { ...head, help }
  }
  const unlock =
    'A locked manager has no vote, so run "agent unlock" on each manager that has restarted.'
  const [first] = locked
  // A recovery would be the wrong advice while unlocking restores the quorum.
  if (first !== undefined && reachable.length >= quorumOf(managers.length))
    return { ...head, help: unlock, ...commandOn(first, 'unlock') }
  const hidden = managers.filter(
    (each) => silentManagers?.has(each.id) && mayBeBehindNat(view, each),
  )
  const elsewhere =
    hidden.length === 0
      ? 'If the other managers have new addresses'
      : `NAT may hide ${formatNames(hidden.map(displayName))} from this manager. If other managers have forwarded ports or new addresses`
  // Both managers of a pair show this advice when only the link between them has failed.
  const recovery =
    managers.length === 2
      ? 'If the other manager is permanently lost, make sure that it is switched off, and continue alone. NEVER RECOVER ON BOTH MANAGERS. To preview the recovery safely, run:'
      : 'If the other managers are permanently lost, you can continue with this manager alone, WITHOUT ANY CHANGES THAT IT HAS NOT RECEIVED. To preview that safely, run:'
  return {
    ...head,
    help: formatChoices([
      ...(isLocking ? [unlock] : []),
      `${remedy} The cluster recovers automatically with ${quorumOf(managers.length)} of ${formatCount(managers.length, 'manager')}.`,
      `${elsewhere}, run "agent reconnect ADDRESS..." here.`,
      recovery,
    ]),
    command: 'agent recover --dry-run',
  }
}

/**
 * Explains a loss of quorum. If it is known which managers are reachable, the explanation counts
 * the reachable managers and names the others. As with a leader, a locked manager does not count.
 */
function explainQuorum(
  managers: readonly Node[],
  silentManagers: StatusContext['silentManagers'],
  locked: readonly Node[],
): { readonly detail: string; readonly remedy: string } {
  const check = 'Check that the managers are running, unlocked and connected.'
  if (silentManagers === undefined) return { detail: '', remedy: check }
  const silent = managers.filter(({ id }) => silentManagers.has(id))
  const listOf = (nodes: readonly Node[]): string => nodes.map(displayName).sort().join(' and ')
  const describe = (nodes: readonly Node[], state: string): string =>
    nodes.length === 0 ? '' : `; ${listOf(nodes)} ${nodes.length === 1 ? 'is' : 'are'} ${state}`
  const reachableCount = managers.length - silent.length - locked.length
  const count = `${reachableCount} of ${formatCount(managers.length, 'manager')} reachable`
  const missing = describe(silent, 'unreachable') + describe(locked, 'locked')
  return reachableCount >= quorumOf(managers.length)
    ? { detail: ` (${count}${missing})`, remedy: check }
    : {
        detail: ` (quorum lost: ${count}${missing})`,
        remedy: `Bring ${listOf(silent)} back online.`,
      }
}
