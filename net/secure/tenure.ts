// Two machines can hold the keys of one node, because one was booted from a copy of the other's
// disk. Each agent therefore states its tenure in the handshake, and the machine that has been the
// node for longer keeps that place. A tenure is a duration, so wrong clocks do not affect it.

import { count, flag, optional, struct } from '../wire/check.ts'
import type { CertificateRole } from './certificate.ts'

export interface Tenure {
  /**
   * The time since the cluster first admitted this machine after the machine had booted. A restart
   * of the agent does not reset it. It is 0 until the machine is admitted.
   */
  readonly heldMs: number
  /** Whether the agent knows that it is a copy. Such an agent connects only to be reported. */
  readonly isCopy: boolean
  /**
   * The latest epoch in which other nodes have accepted this machine, in any boot. It is absent for
   * the first epoch. It lets a restored manager outrank the machine on which the backup was made.
   */
  readonly epoch?: number
}

export const readTenure = struct<Tenure>('tenure', {
  heldMs: count(),
  isCopy: flag,
  epoch: optional(count()),
})

/** One of two agents that use the keys of the same node. */
export interface Claimant extends Tenure {
  /** The key with which the agent has authenticated. */
  readonly key: CertificateRole
}

/**
 * Returns the agent that keeps the node's place. The result is undefined if neither agent has been
 * admitted yet.
 */
export function chooseOriginal(
  incumbent: Claimant,
  challenger: Claimant,
): 'incumbent' | 'challenger' | undefined {
  if (challenger.isCopy) return 'incumbent'
  if (incumbent.isCopy) return 'challenger'
  // The disk of an autolocked manager reveals only its worker key. A thief can state any tenure,
  // and must not be able to displace the manager with that key.
  if (incumbent.key !== challenger.key) {
    return incumbent.key === 'manager' ? 'incumbent' : 'challenger'
  }
  const epochsAhead = (challenger.epoch ?? 1) - (incumbent.epoch ?? 1)
  if (epochsAhead !== 0) return epochsAhead > 0 ? 'challenger' : 'incumbent'
  if (challenger.heldMs > incumbent.heldMs) return 'challenger'
  return incumbent.heldMs > 0 ? 'incumbent' : undefined
}
