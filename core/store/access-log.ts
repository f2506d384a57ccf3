// Decides which nodes can be asked for the access logs of the built-in proxy.

import type { Node } from '../object/node.ts'

/** The state level of the first agents that keep access logs. */
const accessLogLevel = 4

export function keepsAccessLogs({ description }: Pick<Node, 'description'>): boolean {
  return (description?.stateLevel ?? 1) >= accessLogLevel
}
