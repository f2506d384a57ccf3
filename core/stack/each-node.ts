// Checks a plan for a stack that runs on each node (core/compose/each-node.ts), or is about to.

import { hasNodes, nodesOfAny } from '../control/absence.ts'
import { supports } from '../object/agent-capability.ts'
import { type Node, nodeName } from '../object/node.ts'
import { eachNodeKey, isOnEachNode } from '../object/node-scope.ts'
import { pullPolicyOf } from '../object/pull-policy.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { RevisionService, StackContent } from '../object/stack-revision.ts'
import { trafficProfileOf } from '../object/traffic-profile.ts'
import { constraintsOf } from '../spec/project-home.ts'
import { isDistrusted, selectAdvice } from '../spec/trusted-nodes.ts'
import { eachNodeChangeText } from '../spec/validate-service.ts'
import { isManager } from '../store/key-order.ts'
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
    spec === undefined || hasNodes(view, { spec }) || lacksTrust(view, spec)
      ? []
      : `No node matches ${constraints} yet. ${eachNodeKey} starts the services on a node as soon as it matches; "agent node update --label-add KEY=VALUE NODE" sets a label.`,
  )
}

/** Says why the nodes of a metered fleet cannot receive a new image as deltas. */
export function wholeLayerWarnings(view: View, { steps }: StackPlan): readonly string[] {
  if (trafficProfileOf(view.cluster()) !== 'metered') return []
  const changed = steps.flatMap((step) => {
    if (step.type !== 'service' || step.before === undefined) return []
    const { spec } = step.wanted
    const [is, was] = [spec.task.container.image, step.before.spec.task.container.image]
    // A digest that is only added or dropped does not mean that there are new layers.
    const isRepinned = is.startsWith(`${was}@`) || was.startsWith(`${is}@`)
    const isNew = step.hasNewImage || (is !== was && !isRepinned)
    return isNew && isOnEachNode(spec.labels) ? [step.wanted] : []
  })
  const specs = changed.map(({ spec }) => spec)
  const boxes = nodesOfAny(view, specs).filter((node) => !isManager(node))
  if (boxes.length === 0) return []
  const managers = view.all('node').filter(isManager)
  const lacks = (node: Node): boolean => !supports(node, 'layer-deltas')
  const lacking = managers.every(lacks) ? managers : boxes.filter(lacks)
  const byRuntime = Map.groupBy(lacking, ({ description }) => description?.runtime === 'docker')
  // A deployment pins an image unless the manager cannot reach its registry, or resolving is disabled.
  const [unknown] = changed.filter(
    ({ spec, imageId }) =>
      imageId === undefined &&
      !spec.task.container.image.includes('@') &&
      pullPolicyOf(spec.labels) === 'always',
  )
  const ofImage =
    unknown && lacking !== managers
      ? [
          `The image ${unknown.spec.task.container.image} has no digest and is not on the manager. Unless a manager can pull it or you run "agent image push", the boxes download each changed layer whole.`,
        ]
      : []
  const ofNodes = [...byRuntime].map(([isDocker, nodes]) => {
    const [cause, remedy] = isDocker
      ? ['Docker', 'Only the built-in runtime transfers just the changes.']
      : ['an older agent', 'After "agent upgrade", only the changes are transferred.']
    return lacking === managers
      ? `The boxes download each changed layer whole, because the manager runs ${cause}. ${remedy}`
      : `Boxes with ${cause} download each changed layer whole (${describe(nodes)}). ${remedy}`
  })
  return [...ofImage, ...ofNodes]
}

/** Names the nodes that lose the whole stack. If a service keeps no node, its constraints have a mistake. */
export function checkLostNodes(
  view: View,
  { stack, services }: StackState,
  specs: readonly ServiceSpec[],
): Pick<StackPlan, 'warnings' | 'refusals'> {
  const wanted = specs.filter(({ labels }) => isOnEachNode(labels))
  for (const spec of wanted) {
    const running = services.get(spec.name)?.stored
    const lost = running && !hasNodes(view, { spec }) ? nodesOfAny(view, [running]) : []
    if (lost.length > 0) return refuseLoss(view, spec, `service ${spec.name}`, lost)
  }
  const kept = new Set(nodesOfAny(view, wanted))
  const running = [...services.values()]
    .map(({ stored }) => stored)
    .filter(({ labels }) => isOnEachNode(labels))
  const lost = nodesOfAny(view, running).filter((node) => !kept.has(node))
  const [first] = wanted
  if (lost.length === 0 || first === undefined) return { warnings: [], refusals: [] }
  if (kept.size === 0) return refuseLoss(view, first, `stack ${stack}`, lost)
  const warning = `Stack ${stack} stops on ${describe(lost)}, because its constraints no longer match there. The volumes stay.`
  return { warnings: [warning], refusals: [] }
}

function refuseLoss(
  view: View,
  spec: ServiceSpec,
  subject: string,
  lost: readonly Node[],
): Pick<StackPlan, 'warnings' | 'refusals'> {
  const remedy = lacksTrust(view, spec)
    ? `--trusted-nodes excludes the matching nodes, so for each of them, ${selectAdvice}`
    : `correct ${eachNodeKey} or the service's constraints, or label the nodes first`
  const message = `no node matches ${spec.task.placement?.constraints?.join(' and ')}, so ${subject} would stop on ${describe(lost)}: ${remedy}`
  return { warnings: [], refusals: [{ service: '', place: [], message }] }
}

function describe(nodes: readonly Node[]): string {
  const [first = ''] = nodes.map(nodeName).sort()
  return nodes.length === 1 ? first : `${nodes.length} nodes, such as ${first}`
}

function lacksTrust(view: View, spec: ServiceSpec): boolean {
  return view.all('node').some((node) => isDistrusted(constraintsOf(spec), node))
}
