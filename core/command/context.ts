// Defines what a command needs in addition to the draft: randomness for IDs, and Raft's knowledge
// of the managers. The time and the log index come from the draft.

import type { NodeId } from '../base/id.ts'
import type { Random } from '../base/random.ts'

export interface CommandContext {
  readonly random: Random
  /** Reports whether the reachable managers would still form a quorum without this manager. */
  readonly hasQuorumWithout: (id: NodeId) => boolean
  /**
   * The leader and its wall clock time, which is used to date certificates. If absent, the draft's
   * time is used.
   */
  readonly leader?: { readonly id: NodeId; readonly wallMs: number }
}
