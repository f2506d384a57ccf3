// An agent that stops in an orderly way leaves its containers running and announces that it will
// return. The managers then wait for the agent instead of replacing the node's tasks.
//
//   ready --announcement--> restarting --new session--> ready
//                               '--grace period expires--> down
//
// A restarting node is stored with the state `unknown` and a fixed message. Older agents and
// Docker's clients therefore understand the state, and a new leader continues to wait.

import type { Node } from './node.ts'

/** How long the managers wait for an agent that has announced a restart. */
export const restartGraceMs = 60_000

/** The status message of a node whose agent has announced a restart. */
export const restartingMessage = 'agent is restarting'
/** The status message of a node whose agent did not return within the grace period. */
export const notRestartedMessage = 'agent was stopped and has not started again'

export function isRestarting({ status }: Pick<Node, 'status'>): boolean {
  return status.state === 'unknown' && status.message === restartingMessage
}

/** Returns the node's state as it is shown to users. */
export function shownStateOf(node: Pick<Node, 'status'>): Node['status']['state'] | 'restarting' {
  return isRestarting(node) ? 'restarting' : node.status.state
}
