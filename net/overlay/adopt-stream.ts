// Recognizes data plane connections among the connections that the cluster's listener accepts. The
// file descriptor of a data plane connection is taken from Node and handled outside Node's event
// loop.

import { tcpGreeting } from './wire.ts'

/**
 * Reports whether a connection that starts with `head` is for the data plane. Returns undefined if
 * more bytes are needed.
 */
export function isForDataPlane(head: Uint8Array): boolean | undefined {
  const length = Math.min(head.length, tcpGreeting.length)
  for (let at = 0; at < length; at++) if (head[at] !== tcpGreeting[at]) return false
  return length === tcpGreeting.length ? true : undefined
}
