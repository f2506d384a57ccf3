// Words the commands that act on another node's machine, so that a user can run them on a manager.

import { shellWord } from '../base/shell-word.ts'
import { supports } from '../object/agent-capability.ts'
import type { Node } from '../object/node.ts'
import type { View } from './view.ts'

/** Names a node in a command. A node chooses its own host name, and boxes from one disk image share it. */
export function nodeWord(view: View, { id, description }: Node): string {
  const name = description?.hostname ?? ''
  return /^\w/.test(name) && view.nodesNamed(name).length === 1 ? shellWord(name) : id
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
    isHostReachable(view, node) || host === undefined
      ? `agent node exec ${nodeWord(view, node)}`
      : `ssh root@${host}`
  return `${way} ${command}`.trimEnd()
}

/** Returns the command for a condition whose remedy needs a shell on the node, if a manager can open one. */
export function shellOn(view: View, node: Node): { readonly command?: string } {
  return isHostReachable(view, node) ? { command: commandOnNode(view, node) } : {}
}
