// Checks a plan for a stack that runs on each node (core/compose/each-node.ts), or is about to.

import { hasNodes, nodesOfAny } from '../control/absence.ts'
import { type Node, nodeName } from '../object/node.ts'
import { eachNodeKey, isOnEachNode } from '../object/node-scope.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { RevisionService, StackContent } from '../object/stack-revision.ts'
import { eachNodeChangeText } from '../spec/validate-service.ts'
import type { View } from '../store/view.ts'
import type { StackState } from './state.ts'
import type { PlanRefusal, StackPlan } from './steps.ts'

/**
 * Refuses to add the key to a running stack or to remove it, even if all services get new names.
 * Either change gives most clients another database than they had.
 */
export function eachNodeRefusals(state: StackState, content: StackContent): readonly PlanRefusal[] {
  const hasKey = (all: readonly RevisionService[]): boolean =>
    all.some(({ spec }) => isOnEachNode(spec.labels))
  const running = [...state.services.values()]
  const listed = content.services.filter(({ isUnlisted }) => !isUnlisted)
  if (running.length === 0 || listed.length === 0 || hasKey(running) === hasKey(listed)) return []
  return [{ service: '', place: [], message: eachNodeChangeText(state.stack, hasKey(listed)) }]
}

/** Names the constraints that no node satisfies yet. */
export function unmatchedWarnings(view: View, specs: readonly ServiceSpec[]): readonly string[] {
  const byConstraints = Map.groupBy(
    specs.filter(({ labels }) => isOnEachNode(labels)),
    ({ task }) => (task.placement?.constraints ?? []).join(' and '),
  )
  return [...byConstraints].flatMap(([constraints, [spec]]) =>
    spec === undefined || hasNodes(view, { spec })
      ? []
      : `No node matches ${constraints} yet. ${eachNodeKey} starts the services on a node as soon as it matches; "agent node update --label-add KEY=VALUE NODE" sets a label.`,
  )
}

/** Names the nodes that lose the whole stack. If no node keeps it, the constraints have a mistake. */
export function checkLostNodes(
  view: View,
  { stack, services }: StackState,
  specs: readonly ServiceSpec[],
): Pick<StackPlan, 'warnings' | 'refusals'> {
  const kept = nodesOf(view, specs)
  const running = [...services.values()].map(({ stored }) => stored)
  const lost = [...nodesOf(view, running)].filter((node) => !kept.has(node))
  if (lost.length === 0 || !specs.some(({ labels }) => isOnEachNode(labels)))
    return { warnings: [], refusals: [] }
  const names = lost.map(nodeName).sort()
  const where = names.length === 1 ? names[0] : `${names.length} nodes, such as ${names[0]}`
  if (kept.size > 0) {
    const warning = `Stack ${stack} stops on ${where}, because its constraints no longer match there. The volumes stay.`
    return { warnings: [warning], refusals: [] }
  }
  const constraints = specs[0]?.task.placement?.constraints?.join(' and ')
  const message = `no node matches ${constraints}, so stack ${stack} would stop on ${where}: correct ${eachNodeKey}, or label the nodes first`
  return { warnings: [], refusals: [{ service: '', place: [], message }] }
}

function nodesOf(view: View, specs: readonly ServiceSpec[]): ReadonlySet<Node> {
  return new Set(
    nodesOfAny(
      view,
      specs.filter(({ labels }) => isOnEachNode(labels)),
    ),
  )
}
