// Implements placement preferences. Nodes are grouped into branches by their value for a key, and a
// new task goes to the branch with the fewest tasks of the service. Further preferences subdivide
// that branch, and the best remaining node is chosen.
//
//   spread=node.labels.zone, then spread=node.labels.rack
//
//        east: 3          west: 2   <- fewest
//       /      \         /      \
//     r1: 2   r2: 1    r1: 1   r2: 1
//
// Tasks on nodes that cannot accept new tasks also count toward their branch.

import type { NodeId } from '../base/id.ts'
import type { Node } from '../object/node.ts'
import type { Placement } from '../object/service.ts'
import { isNodeKey, valueOnNode } from '../spec/constraint.ts'

export interface Spread {
  /** Chooses one of the given nodes, which must be sorted best first. */
  readonly choose: <Place extends { readonly usage: { readonly node: Node } }>(
    places: readonly Place[],
  ) => Place | undefined
  /**
   * Compares the branches of two nodes. A branch is a group of nodes with the same value for a
   * placement preference, such as a zone. Returns how many more tasks the branch of `node` has than
   * the branch of `other`, or undefined if both nodes are in the same branch.
   */
  readonly lead: (node: Node, other: Node) => number | undefined
  /** Records that a task of the service was assigned to the node. */
  readonly add: (node: Node) => void
}

/**
 * Returns undefined if there are no preferences. `counts` returns each node together with the
 * number of the service's tasks on that node.
 */
export function createSpread(
  placement: Placement | undefined,
  counts: () => Iterable<readonly [Node, number]>,
): Spread | undefined {
  // Ignore a placement preference whose key is not a node attribute or label.
  const keys = (placement?.preferences ?? []).map(({ spread }) => spread).filter(isNodeKey)
  if (keys.length === 0) return undefined
  const pathsOf = new Map<NodeId, readonly string[]>()
  const tasksIn = new Map<string, number>()
  const paths = (node: Node): readonly string[] => {
    const known = pathsOf.get(node.id)
    if (known !== undefined) return known
    const values = keys.map((key) => valueOnNode(key, node) ?? '')
    const made = values.map((_, depth) => JSON.stringify(values.slice(0, depth + 1)))
    pathsOf.set(node.id, made)
    return made
  }
  const add = (node: Node, count: number): void => {
    for (const path of paths(node)) tasksIn.set(path, (tasksIn.get(path) ?? 0) + count)
  }
  for (const [node, count] of counts()) add(node, count)
  return {
    choose: (places) => {
      let left = places
      for (const depth of keys.keys()) {
        const pathOf = (place: (typeof places)[number]): string =>
          paths(place.usage.node)[depth] ?? ''
        let [least, fewest] = ['', Infinity]
        for (const path of left.map(pathOf)) {
          const count = tasksIn.get(path) ?? 0
          if (count < fewest) [least, fewest] = [path, count]
        }
        left = left.filter((place) => pathOf(place) === least)
      }
      return left[0]
    },
    lead: (node, other) => {
      for (const [depth, path] of paths(node).entries()) {
        const there = paths(other)[depth] ?? ''
        if (path !== there) return (tasksIn.get(path) ?? 0) - (tasksIn.get(there) ?? 0)
      }
      return undefined
    },
    add: (node) => add(node, 1),
  }
}
