// Holds read requests until Raft has confirmed them (ReadIndex, section 6.4 of the Raft thesis) and
// the store has applied the log up to their read index.
//
// A command that is rejected or changes nothing is also treated as a read. Its outcome may be wrong
// if it was based on uncommitted entries, or if this manager is no longer the leader. The response
// therefore waits here until the store has reached both the read index and the last entry that the
// command saw.

import { CodedError } from '../base/error.ts'
import { noLeader } from '../base/no-leader.ts'
import type { ManagerContext } from './manager-context.ts'
import type { ManagerEffect } from './manager-events.ts'

/** The response to a command that changes nothing. */
type Outcome = Extract<ManagerEffect, { type: 'answer' | 'refuse' }>

/** The maximum number of command outcomes that can wait for confirmation. */
const outcomesMax = 1_000

export class PendingReads {
  readonly #context: ManagerContext
  /** The requests that Raft has confirmed, each with the index that must be applied first. */
  readonly #confirmed = new Map<number, number>()
  /**
   * The waiting command outcomes by request ID, each with the index of the last entry that the
   * command saw.
   */
  readonly #outcomes = new Map<number, { readonly index: number; readonly outcome: Outcome }>()

  constructor(context: ManagerContext) {
    this.#context = context
  }

  /**
   * Emits an outcome once leadership is confirmed and all entries that the command saw are
   * committed.
   */
  conclude(outcome: Outcome): void {
    const { requestId } = outcome
    const { raft, emit, stepRaft, follow } = this.#context
    if (this.#outcomes.size >= outcomesMax) {
      const text = `too many requests are waiting for a quorum of managers (limit: ${outcomesMax}); try again later`
      const error = new CodedError('resource-exhausted', text, { detail: { isUntried: true } })
      emit({ type: 'refuse', requestId, error })
      return
    }
    this.#outcomes.set(requestId, { index: raft.lastIndex, outcome })
    follow(stepRaft({ type: 'readRequested', context: requestId }))
  }

  /** Records the index at which Raft allows a read to be served. */
  confirm(requestId: number, index: number): void {
    this.#confirmed.set(requestId, Math.max(index, this.#outcomes.get(requestId)?.index ?? 0))
  }

  /** Responds to the requests whose index the store has reached. */
  serve(): void {
    const { store, emit } = this.#context
    for (const [requestId, index] of this.#confirmed) {
      if (index > store.appliedIndex) continue
      this.#confirmed.delete(requestId)
      const concluded = this.#outcomes.get(requestId)
      this.#outcomes.delete(requestId)
      emit(concluded?.outcome ?? { type: 'readReady', requestId })
    }
  }

  /**
   * Returns an error for a read that Raft has rejected, or that Raft has dropped because this
   * manager is no longer the leader.
   */
  refuse(requestId: number): void {
    this.#outcomes.delete(requestId)
    // The request had no effect, so it is safe to retry.
    this.#context.emit({ type: 'refuse', requestId, error: noLeader({ isUntried: true }) })
  }

  /**
   * Rejects the confirmed outcomes after this manager's Raft role has changed, because a new leader
   * may overwrite the entries that the outcomes depend on.
   */
  dropOutcomes(): void {
    for (const requestId of this.#outcomes.keys()) {
      // Raft itself rejects the outcomes that are not confirmed yet.
      if (this.#confirmed.delete(requestId)) this.refuse(requestId)
    }
  }
}
