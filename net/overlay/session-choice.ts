// Chooses which of two sessions with a peer is used for encryption. Normally the newer session
// wins. If both nodes start a handshake at the same time, both choose the session that was
// initiated by the node with the smaller ID. The nodes must agree, because a node learns about
// paths only from traffic on its current session.

/** The properties of a session that affect the choice. */
export interface SessionCandidate {
  readonly createdMs: number
  readonly isInitiator: boolean
}

/**
 * If two sessions are created within this time of each other, they may come from simultaneous
 * handshakes.
 */
export const crossingMs = 3_000

/**
 * Reports whether this node should keep its current session (`rival`) although the peer has just
 * used another session (`session`). If the peer still uses `session` after `crossingMs`, the peer
 * might have restarted and lost its other sessions. This node then switches to `session`.
 */
export function keepsCurrentSession(
  session: SessionCandidate,
  {
    rival,
    nowMs,
    isOwnIdSmaller,
  }: { readonly rival: SessionCandidate; readonly nowMs: number; readonly isOwnIdSmaller: boolean },
): boolean {
  const isAlike = session.isInitiator === rival.isInitiator
  const isApart = Math.abs(session.createdMs - rival.createdMs) > crossingMs
  if (isAlike || isApart) return session.createdMs < rival.createdMs
  const isSettled = nowMs - Math.max(session.createdMs, rival.createdMs) > crossingMs
  return !isSettled && session.isInitiator !== isOwnIdSmaller
}
