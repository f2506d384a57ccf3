// Rejects the session of a node that could not accept this manager's member table. Without this
// check, the node would count as ready although it ignores everything that the manager sends.

import type { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { readmitAdvice } from '../../core/status/trust-conditions.ts'
import { untrustedError } from '../../net/secure/handshake.ts'
import type { SessionOpen } from '../../net/wire/session-messages.ts'
import type { Trust } from '../keys/trust.ts'

type SessionTrust = Pick<Trust, 'isOwnKey' | 'reportUntrusted'>

/** Throws `conflict` if the node follows a cluster key that this cluster does not know. */
export function checkTrustedKey(
  id: NodeId,
  { trustedKey }: Pick<SessionOpen, 'trustedKey'>,
  trust: SessionTrust,
): void {
  if (trustedKey === undefined || trust.isOwnKey(trustedKey)) return
  throw refuseUntrusted(id, `node ${id} follows a cluster key that this manager lacks`, trust)
}

/** Reports the node in `agent status`, and returns the `conflict` error for its session. */
export function refuseUntrusted(id: NodeId, reason: string, trust: SessionTrust): CodedError {
  trust.reportUntrusted(id)
  return untrustedError('conflict', `${reason}; if this is the right cluster, ${readmitAdvice}`)
}
