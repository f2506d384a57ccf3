// Holds read requests until Raft has confirmed them (ReadIndex, section 6.4 of the Raft thesis) and
// the store has applied the log up to their read index.
//
// A command that is rejected or changes nothing is also treated as a read. The command's outcome
// may be wrong if the outcome was based on uncommitted entries, or if this manager is no longer the
// leader. The response therefore waits here until the store has reached both the read index and the
// last entry that the command saw.

import { CodedError } from '../base/error.ts'
import { noLeader } from '../base/no-leader.ts'
import type { ManagerContext } from './manager-context.ts'
import type { ManagerEffect } from './manager-events.ts'

/** The response to a command that changes nothing. */
type Outcome = Extract<ManagerEffect, { type: 'answer' | 'refuse' }>

/**
 * The maximum number of command responses that can wait for Raft to confirm that this manager is
 * still the leader.
 */
const outcomesMax = 1_000

export class PendingReads {
  readonly #context: ManagerContext
  /**
   * The read requests that Raft has confirmed. Each request maps to the log index that the store
   * must apply before the request is answered.
   */
  readonly #confirmed = new Map<number, number>()
  /**
   * The command responses that are waiting to be sent, keyed by request ID. `index` is the last log
   * entry that was part of the state when the command ran.
   */
  readonly #outcomes = new Map<number, { readonly index: number; readonly outcome: Outcome }>()

  constructor(context: ManagerContext) {
    this.#context = context
  }

  /**
   * Sends a command's response after two conditions are met. Raft must confirm that this manager is
   * still the leader, and the state on which the command ran must be committed.
   */
  conclude(outcome: Outcome): void {
    const { requestId } = outcome
    const { raft, emit, stepRaft, follow } = this.#context
    if (this.#outcomes.size >= outcomesMax) {
      const text = `too many requests are waiting for the leader (limit: ${outcomesMax}); try again later`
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

  /** Responds to each request for which the store has applied the log up to the required index. */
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
   * Responds with an error to a read that Raft has rejected or dropped. Raft drops a read when this
   * manager is no longer the leader.
   */
  refuse(requestId: number): void {
    this.#outcomes.delete(requestId)
    // The request had no effect, so it is safe to retry.
    this.#context.emit({ type: 'refuse', requestId, error: noLeader({ isUntried: true }) })
  }

  /**
   * Called after this manager's Raft role has changed. Sends an error for each command that Raft
   * has confirmed but whose response has not been sent yet. Those responses depend on log entries
   * that a new leader might overwrite.
   */
  dropOutcomes(): void {
    for (const requestId of this.#outcomes.keys()) {
      // Only the requests that Raft has already confirmed are rejected here. Raft rejects the other
      // requests.
      if (this.#confirmed.delete(requestId)) this.refuse(requestId)
    }
  }
}
