// Lists the volumes that move when a node is drained, and the tasks that will wait for the node.

import { shellWord } from '../../base/shell-word.ts'
import { isActive } from '../../control/slots.ts'
import { groupPolicyOf } from '../../control/volume/group-policy.ts'
import { drainDestination } from '../../control/volume/moves.ts'
import { type VolumeUse, volumeUses } from '../../control/volume/volume-uses.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { type Node, nodeName } from '../../object/node.ts'
import { slotName, type Task } from '../../object/task.ts'
import { describeVolume } from '../../object/volume/volume.ts'
import { stackHomeOf } from '../../spec/project-home.ts'
import type { View } from '../../store/view.ts'
import { groupOn, nameOfNode } from '../../store/volume-groups.ts'
import { formatNames } from '../wording.ts'

export function drainNotices(view: View, node: Node): readonly string[] {
  const all = volumeUses(view)
  const active = new Set(view.tasksOfNode(node.id).filter(isActive).map(slotName))
  const describe = ({ task, names }: VolumeUse): string => {
    const [slot, data] = [slotName(task), formatNames(names.map(describeVolume))]
    const group = groupOn(view, node.id, names)
    const policy = group && groupPolicyOf(view, group, all)
    const toNodeId =
      group?.move?.toNodeId ??
      (group && policy && policy.copies > 1
        ? drainDestination(view, { group, uses: policy.uses })
        : undefined)
    return toNodeId === undefined
      ? `${slot} stops and waits for ${nodeName(node)}, because no other node can take over ${data}. To move the data, run "agent volume mv ${shellWord(names[0] ?? '')} NODE".`
      : `${slot} stops briefly and moves to ${nameOfNode(view, toNodeId)} with ${data}.`
  }
  // A global service does not move, because it has its own data on each node.
  const uses = all.filter(({ task }) => task.slot !== 0 && active.has(slotName(task)))
  return [...uses.map(describe), ...describeFollowers(view, node, uses)]
}

/** Names the tasks without data that share the home of their stack with one of the uses. */
function describeFollowers(view: View, node: Node, uses: readonly VolumeUse[]): readonly string[] {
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
    return `The other tasks of stack ${stack} also stop, and run only where its data is: ${formatNames(names.sort())}.`
  })
}
