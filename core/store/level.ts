// The state level is the version of the managers' stored data. A manager that does not know a kind
// of object would drop such objects from its next snapshot. If that manager were the leader, all
// managers would lose the objects. New data is therefore written only when all managers support it,
// and older agents cannot become managers afterwards.
//
//   node.description.stateLevel   the highest level that the node's agent supports
//   cluster.stateLevel            the level in use, which rises with the first write that needs it
//
//   write of a new kind --> all managers support its level? --yes--> in use from this entry on
//                                                           --no---> rejected, naming the old managers
//
// An absent level means 1, which is the level of the first release.
// core/object/agent-capability.ts lists what each level introduced.

import { present } from '../base/assert.ts'
import { CodedError } from '../base/error.ts'
import {
  agentCapabilities,
  type CapabilityOf,
  type NodeCapability,
  supports,
} from '../object/agent-capability.ts'
import type { Cluster } from '../object/cluster.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Draft } from './draft.ts'
import type { View } from './view.ts'

/** Returns the state level that the cluster currently uses. */
export function levelInUse(view: Pick<View, 'cluster'>): number {
  return view.cluster()?.stateLevel ?? 1
}

/** Reports whether the cluster already uses the state level of the capability. */
export function isInUse(view: Pick<View, 'cluster'>, name: CapabilityOf<'level'>): boolean {
  return levelInUse(view) >= agentCapabilities[name].level
}

/**
 * Raises the cluster's state level (the version of its stored data) as part of the draft. Writing a
 * new kind of object raises the level automatically. Call this function only before writing a new
 * field that older managers would lose. Throws a `failed-precondition` error that names the
 * managers that must be upgraded first.
 */
export function requireCapability(draft: Draft, name: CapabilityOf<'level'>): void {
  const { level, subject } = agentCapabilities[name]
  requireLevel(draft, level, subject)
}

/** Works like `requireCapability`, for the level of a kind of object. */
export function requireLevel(draft: Draft, level: number, subject = 'this feature'): void {
  if (level <= 1 || level <= levelInUse(draft)) return
  const fault = managersFault(draft, { level, subject })
  if (fault !== undefined) throw new CodedError('failed-precondition', fault)
  draft.put<Cluster>({ ...present(draft.cluster(), 'the cluster'), stateLevel: level })
}

/** Names the managers that must be upgraded before the cluster can use a state level. */
export function managersFault(
  view: Pick<View, 'all'>,
  { level, subject }: { readonly level: number; readonly subject: string },
): string | undefined {
  const behind = managersOf(view).filter((node) => (node.description?.stateLevel ?? 1) < level)
  if (behind.length === 0) return undefined
  const names = behind.map(formatAgent).sort().join(', ')
  return `not all managers support ${subject} (state version ${level}): upgrade the agent of ${names}, then try again`
}

/**
 * Reports whether all managers have the capability. A controller checks this before it writes.
 * Unlike a command, a controller has no client that would see the error from a rejected write.
 */
export function allManagersSupport(view: Pick<View, 'all'>, name: NodeCapability): boolean {
  return managersOf(view).every((node) => supports(node, name))
}

function managersOf(view: Pick<View, 'all'>): readonly Node[] {
  return view.all('node').filter(({ spec }) => spec.role === 'manager')
}

/**
 * An agent, as needed to check which version of the stored data it supports. The name is used in
 * messages.
 */
export interface LeveledAgent {
  readonly name: string
  readonly stateLevel: number | undefined
}

/**
 * Returns the name of a node's agent, and the state level (data format version) that the agent
 * supports.
 */
export function agentOf(node: Pick<Node, 'id' | 'description'>): LeveledAgent {
  return { name: `the agent of ${formatAgent(node)}`, stateLevel: node.description?.stateLevel }
}

/**
 * Returns the reason why this agent is too old to be a manager, or undefined if it supports the
 * version of the cluster's stored data.
 */
export function levelFault(view: Pick<View, 'cluster'>, agent: LeveledAgent): string | undefined {
  const { name, stateLevel = 1 } = agent
  const level = levelInUse(view)
  if (stateLevel >= level) return undefined
  return `${name} is too old to be a manager (it supports state version ${stateLevel}, but the cluster uses ${level}): upgrade it first, or use it as a worker`
}

/** Throws `failed-precondition` if the agent is too old to be a manager. */
export function checkLevel(view: Pick<View, 'cluster'>, agent: LeveledAgent): void {
  const fault = levelFault(view, agent)
  if (fault !== undefined) throw new CodedError('failed-precondition', fault)
}

function formatAgent(node: Pick<Node, 'id' | 'description'>): string {
  const { agentVersion } = node.description ?? {}
  return agentVersion === undefined ? nodeName(node) : `${nodeName(node)} (${agentVersion})`
}

/**
 * Throws `failed-precondition` unless all managers have a capability that raises no level. `ability`
 * completes the refusal "not all managers ...".
 */
export function requireManagers(
  view: Pick<View, 'all'>,
  name: CapabilityOf<'plugin'>,
  ability: string,
): void {
  const behind = view
    .all('node')
    .filter((node) => node.spec.role === 'manager' && !supports(node, name))
  if (behind.length === 0) return
  const names = behind.map(nodeName).sort().join(', ')
  const text = `not all managers ${ability}: upgrade the agent of ${names}, then try again`
  throw new CodedError('failed-precondition', text)
}

/** Returns the warning about a raised level, unless the cluster is newer than the releases that it would exclude. */
export function levelWarnings(view: Pick<View, 'cluster'>, text: string): readonly string[] {
  return (view.cluster()?.firstAgentLevel ?? 1) < levelInUse(view) ? [text] : []
}
