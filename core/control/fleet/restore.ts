// After a restore of the cluster state, a box may run a later release than the managers know, on a later
// schema. Such a box is frozen: it ignores the leader's tasks of the stack, and restarts its own as it does
// offline (core/machine/kept-stacks.ts). The leader adopts nothing from it.
//
//   restored --next deployment--> waits for its window and wave --admitted--> gets new tasks
//
// The versions of the backup may be older than a box's data, so none of them counts as good any more, and
// nothing returns to them automatically. A box also keeps a fleet that the backup lacks, and is frozen in
// that fleet's services when they are deployed.

import { CodedError } from '../../base/error.ts'
import type { NodeId } from '../../base/id.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { allFleets, type Node, nodeName } from '../../object/node.ts'
import type { ClusterObject } from '../../object/object.ts'
import { isOneOff } from '../../object/one-off.ts'
import type { Service, ServiceSpec } from '../../object/service.ts'
import type { Revision } from '../../object/stack-revision.ts'
import { matchesNode, parseConstraints } from '../../spec/constraint.ts'
import { isStopped } from '../../spec/stopped.ts'
import type { Draft } from '../../store/draft.ts'
import { historyOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'
import { nodesOfAny } from '../absence.ts'
import { isFrozenOn } from '../version/node-version.ts'
import { fleetServicesOf, isOfFleet, withLacking } from './records.ts'

/**
 * Returns the objects of a backup as the restored state has them. All nodes are frozen, because a node may have
 * entered the fleet since the backup. A pilot ends, because it would keep most boxes on the backup's versions.
 */
export function withFrozenFleets(objects: readonly ClusterObject[]): readonly ClusterObject[] {
  const frozenIds = objects.flatMap((each) => (each.kind === 'node' ? each.id : []))
  const stacks = new Set(
    objects.flatMap((each) =>
      each.kind === 'service' && isOfFleet(each.spec) ? each.spec.labels[namespaceLabel] : [],
    ),
  )
  return objects.map((object): ClusterObject => {
    if (object.kind === 'node')
      return { ...object, restoredStacks: [...stacks].flatMap((each) => each ?? []) }
    if (object.kind === 'stack' && object.history !== undefined && stacks.has(object.name)) {
      const { pilot: _pilot, good: _good, ...history } = object.history
      return { ...object, history: { ...history, revisions: history.revisions.map(asRestored) } }
    }
    if (object.kind !== 'service' || !isOfFleet(object.spec)) return object
    const { fallbacks: _fallbacks, pilot: _pilot, healthySpec: _healthy, ...service } = object
    return { ...service, hold: { versions: [], frozenIds, isRestored: true } }
  })
}

function asRestored({ withdrawnWith: _with, ...revision }: Revision): Revision {
  const verdict = revision.verdict === 'good' ? 'unproven' : revision.verdict
  return { ...revision, verdict, isRestored: true }
}

/** Returns the stacks whose tasks the node must keep. A drain and the stop of a whole stack never wait. */
export function keptStacksOn(view: View, nodeId: NodeId): readonly string[] {
  const node = view.get('node', nodeId)
  if (node?.spec.availability === 'drain') return []
  const stacks = view
    .all('service')
    .filter((each) => isFrozenOn(each, nodeId) && each.job === undefined && !isStopped(each.spec))
    .map(({ spec }) => spec.labels[namespaceLabel] ?? '')
  const unknown = node?.restoredStacks ? [allFleets] : (node?.keptStacks ?? [])
  return [...new Set([...stacks, ...unknown])].sort()
}

/** Returns the node with those of these fleets that it keeps although the backup lacks them. A drained node keeps none. */
export function withRunningFleets(node: Node, running: readonly string[]): Node {
  const { keptStacks: before, restoredStacks, ...rest } = node
  if (before === undefined && restoredStacks === undefined) return node
  const keptStacks = (node.spec.availability === 'drain' ? [] : running).filter((stack) =>
    restoredStacks ? !restoredStacks.includes(stack) : before?.includes(stack),
  )
  return keptStacks.length > 0 ? { ...rest, keptStacks } : rest
}

/** Records the fleets that a frozen box does not run at its first session, for example because of a drain since the backup. */
export function noteEmptyBox(
  draft: Draft,
  { id, restoredStacks = [] }: Node,
  running: readonly string[],
): void {
  const services = restoredStacks
    .filter((stack) => !running.includes(stack))
    .flatMap((stack) => fleetServicesOf(draft, stack))
  for (const service of services.filter((each) => isFrozenOn(each, id)))
    if (nodesOfAny(draft, [service.spec]).some((node) => node.id === id))
      draft.put<Service>(withLacking(service, [id]))
}

/**
 * Freezes the boxes that have kept the stack since before it existed in the restored state. A box that the stack
 * does not select keeps it too, because the backup may also lack the box's labels.
 */
export function freezeKeepers(draft: Draft, stack: string): void {
  const isKeeping = ({ keptStacks }: Node): boolean => keptStacks?.includes(stack) === true
  if (!draft.all('node').some(isKeeping)) return
  const services = fleetServicesOf(draft, stack)
  // Without a revision, `stack run` has created only some of the services.
  const undecided = historyOf(draft, stack) === undefined && ({ isRestored: true } as const)
  for (const service of services) {
    const { frozenIds = [], ...hold } = service.hold ?? { versions: [] }
    const ids = nodesOfAny(draft, [service.spec])
      .filter(isKeeping)
      .map(({ id }) => id)
    if (ids.length > 0)
      draft.put<Service>({
        ...service,
        hold: { ...hold, ...undecided, frozenIds: [...frozenIds, ...ids] },
      })
  }
  for (const node of nodesOfAny(
    draft,
    services.map(({ spec }) => spec),
  ).filter(isKeeping))
    draft.put<Node>(
      withRunningFleets(node, node.keptStacks?.filter((each) => each !== stack) ?? []),
    )
}

/** Throws if a one-off job may run on a box that would ignore it. */
export function checkOneOff(view: View, { labels, task }: ServiceSpec): void {
  const stack = labels[namespaceLabel] ?? ''
  const services = isOneOff(labels) ? fleetServicesOf(view, stack) : []
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const box = nodesOfAny(
    view,
    services.map(({ spec }) => spec),
  ).find((node) => matchesNode(constraints, node) && keptStacksOn(view, node.id).includes(stack))
  if (box === undefined) return
  const text = `${nodeName(box)} takes no tasks of stack ${stack} until its first release after the restore of the cluster state: deploy the latest files of the stack first`
  throw new CodedError('conflict', text)
}
