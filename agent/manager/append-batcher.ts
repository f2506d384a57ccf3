// Merges consecutive Raft appends to the same member into one message. With many writers, all
// appends from one event loop iteration then share one message and one response. While a message is
// in flight, further appends wait for its response and are then sent together. This is worthwhile
// because a separate message costs the sender and the receiver far more than one more log entry in
// an existing message. Even on a slow network, appends wait at most 2 ms.

import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { raftLimits } from '../../core/raft/limits.ts'
import type { Entry, MemberId, Message } from '../../core/raft/types.ts'
import type { Clock } from '../base/clock.ts'

type Append = Extract<Message, { readonly type: 'append' }>
type Commit = Extract<Message, { readonly type: 'commit' }>

export interface AppendBatcherOptions {
  readonly send: (to: MemberId, message: Append) => void
  readonly clock: Pick<Clock, 'soon' | 'after'>
  readonly log: Log
}

/** Pending appends that will be sent as one message. */
interface Batch {
  readonly head: Append
  readonly entries: Entry[]
  commit: number
  sizeBytes: number
}

/** The send state for one member. */
interface Queue {
  batch: Batch | undefined
  /** The index of the last entry in the message that is still awaiting a response. */
  unanswered: number | undefined
  /** Cancels the timer that runs while the batch waits for a response. */
  cancelWait: (() => void) | undefined
}

const answerWaitMs = 2
/** A batch of this size is sent without waiting for the previous response. */
const batchBytesMax = 64 * 1024

export class AppendBatcher {
  readonly #options: AppendBatcherOptions
  readonly #queues = new Map<MemberId, Queue>()
  #isSendDue = false

  constructor(options: AppendBatcherOptions) {
    this.#options = options
  }

  add(to: MemberId, append: Append): void {
    const queue = this.#queueOf(to)
    const sizeBytes = append.entries.reduce((sum, entry) => sum + entry.sizeBytes, 0)
    const { batch } = queue
    if (batch !== undefined && continues(batch, append, sizeBytes)) {
      batch.entries.push(...append.entries)
      batch.commit = append.commit
      batch.sizeBytes += sizeBytes
    } else {
      this.#send(to, queue)
      const { commit } = append
      queue.batch = { head: append, entries: [...append.entries], commit, sizeBytes }
    }
    this.#sendSoon()
  }

  /**
   * Adds the commit index to a pending batch, so that no separate message is needed. Returns false
   * if no batch of this Raft term is pending.
   */
  addCommit(to: MemberId, { term, commit }: Commit): boolean {
    const batch = this.#queues.get(to)?.batch
    if (batch?.head.term !== term) return false
    batch.commit = Math.max(batch.commit, commit)
    return true
  }

  /**
   * Handles a message from a member. If the message is the awaited response, the pending batch is
   * sent.
   */
  received(from: MemberId, message: Message): void {
    const queue = this.#queues.get(from)
    if (queue === undefined) return
    const isAnswer =
      message.type === 'appendRefusal' ||
      (message.type === 'appendReply' && message.match >= (queue.unanswered ?? 0))
    if (!isAnswer) return
    queue.unanswered = undefined
    if (queue.batch !== undefined) this.#sendSoon()
  }

  close(): void {
    for (const { cancelWait } of this.#queues.values()) cancelWait?.()
  }

  #queueOf(to: MemberId): Queue {
    const known = this.#queues.get(to)
    if (known !== undefined) return known
    const queue: Queue = { batch: undefined, unanswered: undefined, cancelWait: undefined }
    this.#queues.set(to, queue)
    return queue
  }

  #sendSoon(): void {
    if (this.#isSendDue) return
    this.#isSendDue = true
    this.#options.clock.soon(() => this.#sendDue())
  }

  /**
   * Sends the batches that do not have to wait for a response. Runs at the end of the event loop
   * iteration.
   */
  #sendDue(): void {
    this.#isSendDue = false
    for (const [to, queue] of this.#queues) {
      const { batch, unanswered } = queue
      if (batch === undefined) continue
      const mayWait = unanswered !== undefined && batch.sizeBytes < batchBytesMax
      if (!mayWait) this.#send(to, queue)
      else {
        queue.cancelWait ??= this.#options.clock.after(answerWaitMs, () => {
          // The response was lost or the network is slow, so stop waiting for it.
          queue.unanswered = undefined
          this.#send(to, queue)
        })
      }
    }
  }

  #send(to: MemberId, queue: Queue): void {
    const { batch } = queue
    queue.cancelWait?.()
    queue.cancelWait = undefined
    queue.batch = undefined
    if (batch === undefined) return
    const { head, entries, commit } = batch
    if (entries.length > 0) queue.unanswered = head.prevIndex + entries.length
    try {
      this.#options.send(to, { ...head, entries, commit })
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#options.log('error', 'raft.letter-unfit', { to, reason: error.message })
    }
  }
}

/** Reports whether the append starts exactly where the batch ends and both fit in one message. */
function continues(batch: Batch, append: Append, sizeBytes: number): boolean {
  const { head, entries } = batch
  const { messageBytesMax, messageEntriesMax } = raftLimits
  return (
    append.prevIndex === head.prevIndex + entries.length &&
    append.prevTerm === (entries.at(-1)?.term ?? head.prevTerm) &&
    append.term === head.term &&
    append.epoch === head.epoch &&
    append.incarnation === head.incarnation &&
    entries.length + append.entries.length <= messageEntriesMax &&
    batch.sizeBytes + sizeBytes <= messageBytesMax
  )
}
