// The setting `--trusted-nodes` separates the head office from the boxes, which may be stolen. One rule decides
// everything: `matchesNode` allows a node that is not trusted only for constraints that select it. Whatever a node
// receives follows from the services that it may run:
//
//   tasks, secrets, logins, copies   the scheduler's filter `constraints`
//   ports, domains, private keys     `isInScope`, and such a node forwards no clients to other nodes
//   networks                         its tasks, and `mayAttach` for standalone containers

import type { NetworkId } from '../base/id.ts'
import { type Node, nodeName } from '../object/node.ts'
import type { Service, ServiceSpec } from '../object/service.ts'
import type { Task } from '../object/task.ts'
import {
  constraintFault,
  isTrusted,
  matchesNode,
  parseConstraints,
  satisfiesAll,
} from './constraint.ts'
import { constraintsOf, writtenConstraints } from './project-home.ts'
import { withoutStop } from './stopped.ts'

export const selectAdvice =
  'select it with a constraint such as node.labels.NAME==VALUE or node.id==ID'

/** A node reports its own name, address, platform and engine labels, so it could fake those. */
export function trustedNodesFault(text: string): string | undefined {
  if (text === 'all') return undefined
  const isAllowed =
    constraintFault(text) === undefined && /^\s*node\.(role\s*[=!]|id\s*[=!]|labels\.)/i.test(text)
  return isAllowed
    ? undefined
    : 'must be "all", or one constraint on node.role, node.id or node.labels.NAME, which a node cannot fake'
}

/** Reports whether the constraints that the user wrote allow the node. */
export function mayRunOn(spec: ServiceSpec, node: Node): boolean {
  return matchesNode(parseConstraints(constraintsOf(spec)), node)
}

/** Reports whether only the lack of trust keeps the node from a task with these constraints. */
export function isDistrusted(constraints: readonly string[], node: Node): boolean {
  if (isTrusted(node)) return false
  const parsed = parseConstraints(constraints)
  return satisfiesAll(parsed, node) && !matchesNode(parsed, node)
}

export function isDistrustedFor(task: Task, node: Node): boolean {
  return !isTrusted(node) && isDistrusted(writtenConstraints(task), node)
}

/** Reports whether the lack of trust ends a placed task. A global task follows the constraints of its newest spec. */
export function mustLeave(service: Service | undefined, task: Task, node: Node): boolean {
  if (isTrusted(node) || service === undefined) return false
  return isDistrusted(
    constraintsOf(task.slot === 0 ? service.spec : { labels: task.serviceLabels, task: task.spec }),
    node,
  )
}

/** Returns the constraint with which advice selects one node. */
export function constraintFor(node: Node): string {
  return isTrusted(node) ? `node.hostname==${nodeName(node)}` : `node.id==${node.id}`
}

/** Reports whether the node may connect a standalone container to the network. */
export function mayAttach(services: readonly Service[], node: Node, networkId: NetworkId): boolean {
  return (
    isTrusted(node) ||
    services.some(({ spec }) => usesNetwork(spec, networkId) && mayRunOn(withoutStop(spec), node))
  )
}

export function usesNetwork({ task }: ServiceSpec, networkId: NetworkId): boolean {
  return task.networks?.some(({ target }) => target === networkId) === true
}
