// Describes why a node cannot run a task, and words the obstacles of several nodes as one text.

import { listNodes, type Node, nodeName } from '../object/node.ts'
import { nodeWord } from '../store/node-commands.ts'
import type { View } from '../store/view.ts'

export interface Obstacle {
  /** `unanswered` means that the node has yet to report whether a path exists. */
  readonly type: 'feature' | 'label' | 'path' | 'unanswered'
  /** False if the task might run nevertheless. Such a node is ranked lower, but is not excluded. */
  readonly isCertain: boolean
  /** What the task needs, such as "device /dev/ttyUSB0". */
  readonly requirement: string
  /** The setting's key in a service of a Compose file. */
  readonly key: string
  /** The reason and the remedy contain no node name, so that equal nodes can be listed together. */
  readonly reason: string
  readonly remedy: string
  /** A command that follows the remedy, without the node that is its last argument. */
  readonly nodeCommand?: string
}

export interface NodeObstacles {
  readonly node: Node
  readonly obstacles: readonly Obstacle[]
}

const itemsMax = 4

/**
 * Returns a text such as "it needs device /dev/ttyUSB0 (n1, n2: does not exist); connect the
 * device". A remedy's command can name its node only if `view` is given.
 */
export function explainObstacles(nodes: readonly NodeObstacles[], view?: View): string {
  const all = nodes
    .toSorted((a, b) => (nodeName(a.node) < nodeName(b.node) ? -1 : 1))
    .flatMap(({ node, obstacles }) => obstacles.map((each) => ({ ...each, node })))
  const needs = [...Map.groupBy(all, ({ requirement }) => requirement)].map(([name, same]) => {
    const reasons = [...Map.groupBy(same, ({ reason }) => reason)].map(
      ([reason, group]) => `${listNodes(group.map(({ node }) => node))}: ${reason}`,
    )
    return `${name} (${shortened(reasons, itemsMax).join('; ')})`
  })
  const remedyOf = ({ remedy, nodeCommand, node }: Obstacle & { readonly node: Node }): string =>
    nodeCommand === undefined
      ? remedy
      : `${remedy} "${nodeCommand} ${view && nodes.length === 1 ? nodeWord(view, node) : 'NODE'}"`
  const remedies = [...new Set(all.map(remedyOf))].slice(0, itemsMax)
  return `it needs ${shortened(needs, itemsMax).join(' and ')}; ${remedies.join(', or ')}`
}

function shortened(items: readonly string[], countMax: number): readonly string[] {
  if (items.length <= countMax) return items
  return [...items.slice(0, countMax), `${items.length - countMax} more`]
}
