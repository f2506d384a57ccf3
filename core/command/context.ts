// Defines the context of a command: a random generator for IDs, and what Raft knows about the
// managers. The time and the log index are not part of the context. They come from the draft, which
// collects the command's changes.

import type { NodeId } from '../base/id.ts'
import type { Random } from '../base/random.ts'
import type { Author } from '../object/access/author.ts'
import type { Voting } from '../store/voters.ts'

export interface CommandContext extends Voting {
  readonly random: Random
  /** Present for the commands that authorize each of their steps themselves. */
  readonly author?: Author
  /** True for the steps of an administrator's deployment from files, whose labels need no grants. */
  readonly isTrusted?: boolean
  /** Reports whether the reachable managers would still form a quorum without the manager `id`. */
  readonly hasQuorumWithout: (id: NodeId) => boolean
  /**
   * The leader's ID and wall clock time. The time is used for the dates in certificates. If this
   * field is absent, the draft's time is used.
   */
  readonly leader?: { readonly id: NodeId; readonly wallMs: number }
}
