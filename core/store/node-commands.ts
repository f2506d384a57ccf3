// Words the commands that act on another node's machine, so that a user can run them on a manager.

import { shellWord } from '../base/shell-word.ts'
import { supports } from '../object/agent-capability.ts'
import type { Node } from '../object/node.ts'
import { isTrusted } from '../spec/constraint.ts'
import { resemblesOtherId } from './query.ts'
import type { View } from './view.ts'

/**
 * Names a node in a command. A node chooses its own host name, so that name may be shared by the boxes of one
 * disk image, or may be meant to direct the command to another machine.
 */
export function nodeSelector(view: View, node: Node): string {
  const name = node.description?.hostname ?? ''
  const isUnique = /^(?!self$)\w/.test(name) && view.nodesNamed(name).length === 1
  return isUnique && !resemblesOtherId(view.all('node'), node, name) ? name : node.id
}

/** Returns `nodeSelector`, quoted for a shell. */
export function nodeWord(view: View, node: Node): string {
  return shellWord(nodeSelector(view, node))
}

/** Reports whether `agent node exec` reaches the node. One that is down without `downAtMs` has only reported a fault. */
function isHostReachable(view: View, node: Node): boolean {
  const isConnected = node.status.state !== 'unknown' && node.status.downAtMs === undefined
  return view.cluster() !== undefined && isConnected && supports(node, 'host-access')
}

/** Returns the command that runs `command` on the node. Without that argument, it opens a shell there. */
export function commandOnNode(view: View, node: Node, command = ''): string {
  // A worker's own report has no cluster, and is about its own machine.
  if (view.cluster() === undefined) return command
  const host = [node.description?.hostname, node.status.address].find((each = '') =>
    /^\w[\w.-]*$/.test(each),
  )
  const way =
    isHostReachable(view, node) || host === undefined || !isTrusted(node)
      ? `agent node exec ${nodeWord(view, node)}`
      : `ssh root@${host}`
  return `${way} ${command}`.trimEnd()
}

/** Returns the command for a condition whose remedy needs a shell on the node, if a manager can open one. */
export function shellOn(view: View, node: Node): { readonly command?: string } {
  return isHostReachable(view, node) ? { command: commandOnNode(view, node) } : {}
}
