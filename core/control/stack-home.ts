// Keeps the services of a stack together on their home (core/spec/project-home.ts):
//
//   the stack has data      services without data wait for that node, and follow the data when it moves
//   the stack has no data   all services move to one other node when their home is lost or drained
//
// Each service moves in its own pass. The first one chooses a node for all, and the others join it.

import type { NodeId } from '../base/id.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Node } from '../object/node.ts'
import { lacksTap } from '../object/node-scope.ts'
import type { Service } from '../object/service.ts'
import { serviceOfSlot } from '../object/volume/volume.ts'
import type { VolumeGroup } from '../object/volume/volume-group.ts'
import { filters, homeFilter, ownerFilter, splitFilter } from '../schedule/filters.ts'
import { confinesNetwork } from '../schedule/networks.ts'
import { forTask, usageOf } from '../schedule/node-usage.ts'
import { trialTask } from '../schedule/placement-check.ts'
import { isTrusted } from '../spec/constraint.ts'
import { isBoundToHome, stackHomeOf } from '../spec/project-home.ts'
import type { View } from '../store/view.ts'
import type { ControlPass } from './controller.ts'
import { keptUntilMs } from './dropouts.ts'
import { usedPlaces } from './volume/volume-uses.ts'

/** Returns the node to which a service without data of its own must move with its stack. */
export function newStackHomeOf(pass: ControlPass, service: Service): NodeId | undefined {
  const { draft } = pass
  const home = stackHomeOf(service.spec)
  if (home === undefined || isBoundToHome(service.spec)) return undefined
  const stack = service.spec.labels[namespaceLabel]
  const holders = new Set<string>(
    draft.all('volume').flatMap(({ name }) => holdersFor(draft, name, stack)),
  )
  const isLost = isHomeLost(pass, service, draft.get('node', home))
  if (!isLost && (holders.size === 0 || holders.has(home))) return undefined
  const members = draft.all('service').filter((each) => isMember(each, stack))
  for (const { spec } of members) if (isBoundToHome(spec)) holders.add(stackHomeOf(spec) ?? '')
  if (!isLost && holders.has(home)) return undefined
  const nodes = draft.all('node').filter((node) => suits(draft, node, service))
  const withData = nodes.find(({ id }) => holders.has(id))
  if (withData !== undefined || !isLost || holders.has(home)) return withData?.id
  const left = members.filter(({ spec }) => stackHomeOf(spec) === home)
  const scores = nodes.map((node) => ({
    id: node.id,
    confined: left.filter(({ spec }) => confinesNetwork(draft, node, { spec: spec.task })).length,
    joined: members.filter(({ spec }) => stackHomeOf(spec) === node.id).length,
    suited: left.filter((each) => suits(draft, node, each)).length,
    tasks: usageOf(draft, node).tasks.length,
  }))
  return scores.sort(
    (a, b) =>
      b.joined - a.joined ||
      b.suited - a.suited ||
      a.confined - b.confined ||
      a.tasks - b.tasks ||
      (a.id < b.id ? -1 : 1),
  )[0]?.id
}

function isHomeLost(pass: ControlPass, service: Service, node: Node | undefined): boolean {
  if (node === undefined || node.spec.availability === 'drain' || !isTrusted(node)) return true
  if (node.status.state !== 'down') return false
  const keptMs = keptUntilMs(pass.draft, service, node)
  if (pass.draft.nowMs < keptMs) pass.wake(keptMs)
  return pass.draft.nowMs >= keptMs
}

function suits(view: View, node: Node, service: Service): boolean {
  const task = { ...trialTask(service.spec, service), desiredState: 'ready' } as const
  const usage = forTask(usageOf(view, node), task)
  // A home without a TAP device holds the stack's networks only until the stack has left it.
  const home = view.get('node', stackHomeOf(service.spec) ?? '')
  const ignored = [homeFilter, ownerFilter, ...(home && lacksTap(home) ? [splitFilter] : [])]
  return filters.every((each) => ignored.includes(each) || each.passes(usage, task, view))
}

function isMember(service: Service | undefined, stack: string | undefined): boolean {
  if (service === undefined || service.spec.labels[namespaceLabel] !== stack) return false
  return stackHomeOf(service.spec) !== undefined
}

/** Returns the nodes on which the services that share a stack's home have written to the volume. */
function holdersFor(view: View, name: string, stack: string | undefined): readonly NodeId[] {
  const isOwn = (slot: string): boolean =>
    isMember(view.named('service', serviceOfSlot(slot)), stack)
  return usedPlaces(view, name).flatMap(({ nodeId, slots }) => (slots.some(isOwn) ? nodeId : []))
}

/** Returns the volume groups of the stack with which the service shares its home. */
export function groupsOfStack(view: View, service: Service | undefined): readonly VolumeGroup[] {
  const stack = service?.spec.labels[namespaceLabel]
  if (!isMember(service, stack)) return []
  return view
    .all('volume-group')
    .filter(({ names, primaryId }) =>
      names.some((name) => holdersFor(view, name, stack).includes(primaryId)),
    )
}
