// Sends a request that any manager can handle. Managers that are already connected are tried first,
// and the next manager is tried if one is unavailable.

import { CodedError, hasCode } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { Peers } from '../../net/cluster/peers.ts'

export interface ManagerRequestOptions {
  readonly ownId: NodeId
  readonly peers: Pick<Peers, 'request' | 'peer'>
  readonly managers: () => readonly NodeId[]
  readonly timeoutMs: number
}

/**
 * The errors after which another manager is tried. `unimplemented` is included because a manager
 * that has just started, or runs an older version, does not handle every request.
 */
const retriedCodes = ['unavailable', 'timeout', 'no-leader', 'locked', 'unimplemented'] as const

/**
 * Returns the first response. Throws the manager's error if it rejects the request, or an error
 * such as `unavailable` if no manager can respond.
 */
export async function askManagers(
  { ownId, peers, managers, timeoutMs }: ManagerRequestOptions,
  kind: string,
  body: unknown,
): Promise<unknown> {
  const ids = managers().filter((id) => id !== ownId)
  const isFar = (id: NodeId): number => (peers.peer(id) === undefined ? 1 : 0)
  let refusal = new CodedError('unavailable', 'this node does not know of any manager')
  for (const id of [...ids].sort((a, b) => isFar(a) - isFar(b))) {
    try {
      return await peers.request(id, kind, body, { timeoutMs })
    } catch (error) {
      if (!hasCode(error, ...retriedCodes)) throw error
      refusal = error
    }
  }
  throw refusal
}
