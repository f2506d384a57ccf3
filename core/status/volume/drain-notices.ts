// Lists the volumes that move when a node is drained, the tasks that will wait for the node, and the
// data that stays only there.

import { isActive } from '../../control/slots.ts'
import { groupPolicyOf } from '../../control/volume/group-policy.ts'
import { drainDestination } from '../../control/volume/moves.ts'
import { type VolumeUse, volumeUses } from '../../control/volume/volume-uses.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { type Node, nodeName, survivorsOf } from '../../object/node.ts'
import { slotName, type Task } from '../../object/task.ts'
import { describeVolume, pinLabel } from '../../object/volume/volume.ts'
import { moveCaveat, moveCommand } from '../../schedule/volume-waits.ts'
import { stackHomeOf } from '../../spec/project-home.ts'
import { unpinnedPaths } from '../../spec/writers.ts'
import type { View } from '../../store/view.ts'
import { groupOn, nameOfNode } from '../../store/volume-groups.ts'
import { formatNames } from '../wording.ts'
import { describeSoleData, soleDataOn } from './sole-data.ts'

export interface DrainOutcome {
  readonly text: string
  /** The names of the slots that the text describes. */
  readonly slots: readonly string[]
  /** The volumes and pinned directories that the text describes. */
  readonly names?: readonly string[]
  /** True if the tasks cannot run until the node is active again. */
  readonly isStranded: boolean
}

export function drainNotices(view: View, node: Node): readonly string[] {
  return [...drainOutcomes(view, node).map(({ text }) => text), ...drainWarnings(view, node)]
}

/** Names the data that only this node has, apart from the volumes that `drainOutcomes` describes. */
export function drainWarnings(view: View, node: Node): readonly string[] {
  const described = drainOutcomes(view, node).flatMap(({ names = [] }) => names)
  const others = soleDataOn(view, node).filter(
    ({ type, name }) => type === 'backups' || !described.includes(name),
  )
  const delay = `The container engine of ${nodeName(node)} is not responding. Tasks that cannot move keep running, and stop when it responds again.`
  return [
    ...(survivorsOf(node).length > 0 ? [delay] : []),
    ...describeSoleData(node, others),
    ...describeUnpinned(view, node),
  ]
}

function describeUnpinned(view: View, node: Node): readonly string[] {
  const ids = new Set(
    view
      .tasksOfNode(node.id)
      .filter(isActive)
      .map(({ serviceId }) => serviceId),
  )
  return [...ids].flatMap((id) => {
    const spec = view.get('service', id)?.spec
    const paths = spec === undefined ? [] : unpinnedPaths(spec)
    if (paths.length === 0) return []
    return `${spec?.name} can start on another node without its data in ${formatNames(paths)}, which stays on ${nodeName(node)}. The label ${pinLabel}=true prevents this.`
  })
}

export function drainOutcomes(view: View, node: Node): readonly DrainOutcome[] {
  const all = volumeUses(view)
  const active = new Set(view.tasksOfNode(node.id).filter(isActive).map(slotName))
  const describe = ({ task, names }: VolumeUse): DrainOutcome => {
    const [slot, data] = [slotName(task), formatNames(names.map(describeVolume))]
    const group = groupOn(view, node.id, names)
    const policy = group && groupPolicyOf(view, group, all)
    const toNodeId =
      group?.move?.toNodeId ??
      (group && policy && policy.copies > 1
        ? drainDestination(view, { group, uses: policy.uses })
        : undefined)
    if (node.description?.isDiskReadOnly) {
      const text = `${slot} stops, and ${data} cannot move while the disk of ${nodeName(node)} is read-only. Copy the files by hand before you reboot or repair that node.`
      return { text, slots: [slot], names, isStranded: true }
    }
    const text =
      toNodeId === undefined
        ? `${slot} stops and waits for ${nodeName(node)}, because no other node can take over ${data}. To move the data, run "${moveCommand(view, node, names[0] ?? '')} NODE".${moveCaveat(view, task, node, names)}`
        : `${slot} stops briefly and moves to ${nameOfNode(view, toNodeId)} with ${data}.`
    return { text, slots: [slot], names, isStranded: toNodeId === undefined }
  }
  // A global service does not move, because it has its own data on each node.
  const uses = all.filter(({ task }) => task.slot !== 0 && active.has(slotName(task)))
  return [...uses.map(describe), ...describeFollowers(view, node, uses)]
}

/** Names the tasks without data that share the home of their stack with one of the uses. */
function describeFollowers(
  view: View,
  node: Node,
  uses: readonly VolumeUse[],
): readonly DrainOutcome[] {
  const stackOf = ({ serviceId }: Task): string | undefined => {
    const spec = view.get('service', serviceId)?.spec
    return spec && stackHomeOf(spec) === node.id ? spec.labels[namespaceLabel] : undefined
  }
  const owners = new Set(uses.map(({ task }) => task.serviceId))
  const stacks = new Set(uses.flatMap(({ task }) => stackOf(task) ?? []))
  const others = view
    .tasksOfNode(node.id)
    .filter((task) => isActive(task) && !owners.has(task.serviceId))
  return [...stacks].flatMap((stack) => {
    const names = others.filter((task) => stackOf(task) === stack).map(slotName)
    if (names.length === 0) return []
    const text = `The other tasks of stack ${stack} also stop, and run only where its data is: ${formatNames(names.sort())}.`
    return { text, slots: names, isStranded: false }
  })
}
