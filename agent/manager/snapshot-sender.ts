// Sends snapshot chunks to Raft members, one chunk at a time for each member. A chunk is read from
// disk only after the previous chunk has arrived, so neither a slow link nor a slow disk delays
// heartbeats. Raft resends lost chunks.

import { CodedError, hasCode, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { MemberId, Message } from '../../core/raft/types.ts'

export type SnapshotPiece = Extract<Message, { readonly type: 'snapshotChunk' }>

export interface SnapshotSenderOptions {
  /** Reads the bytes of a chunk. See `RaftStorage.readPiece`. */
  readonly readPiece: (
    snapshotId: string,
    range: { readonly offset: number; readonly count: number },
  ) => Promise<Uint8Array>
  /** Resolves when the member has received the chunk. */
  readonly send: (to: MemberId, piece: SnapshotPiece) => Promise<unknown>
  readonly log: Log
}

/** The chunk in flight to one member, and the most recently requested chunk, which is sent next. */
interface Queue {
  current: SnapshotPiece
  next: SnapshotPiece | undefined
}

export class SnapshotSender {
  readonly #options: SnapshotSenderOptions
  readonly #queues = new Map<MemberId, Queue>()
  #isClosed = false
  #sent = 0
  #lost = 0

  constructor(options: SnapshotSenderOptions) {
    this.#options = options
  }

  /** Returns the numbers of chunks that were delivered, were lost, and are in flight. */
  counts(): { readonly piecesSent: number; piecesLost: number; readonly piecesUnderWay: number } {
    return { piecesSent: this.#sent, piecesLost: this.#lost, piecesUnderWay: this.#queues.size }
  }

  add(to: MemberId, piece: SnapshotPiece): void {
    const queue = this.#queues.get(to)
    if (queue === undefined) {
      const started = { current: piece, next: undefined }
      this.#queues.set(to, started)
      this.#sendAll(to, started).catch((error: unknown) => {
        this.#queues.delete(to)
        this.#lost++
        this.#options.log('error', 'raft.piece-failed', { to, reason: reasonOf(error) })
      })
    } else if (!isSamePiece(queue.current, piece)) queue.next = piece
  }

  close(): void {
    this.#isClosed = true
  }

  async #sendAll(to: MemberId, queue: Queue): Promise<void> {
    for (;;) {
      await this.#send(to, queue.current)
      if (queue.next === undefined || this.#isClosed) break
      queue.current = queue.next
      queue.next = undefined
    }
    this.#queues.delete(to)
  }

  async #send(to: MemberId, piece: SnapshotPiece): Promise<void> {
    const { readPiece, send, log } = this.#options
    const { snapshotId, offset, sizeBytes } = piece
    try {
      const data = await readPiece(snapshotId, { offset, count: sizeBytes })
      await send(to, { ...piece, data })
      this.#sent++
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.#lost++
      // Raft resends the chunk after a timeout. Only an unreadable disk needs the operator's
      // attention.
      const level = hasCode(error, 'damaged-data') ? 'error' : 'debug'
      log(level, 'raft.piece-lost', { to, snapshot: snapshotId, offset, reason: error.message })
    }
  }
}

function isSamePiece(one: SnapshotPiece, other: SnapshotPiece): boolean {
  return one.snapshotId === other.snapshotId && one.offset === other.offset
}
