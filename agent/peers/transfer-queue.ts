// Limits the large transfers that a node sends concurrently.
//
//   queued --> fast (at most 3) --has waited a second for its receiver--> slow (at most 16 in all)
//
// Fast receivers are served a few at a time, because more transfers would only compete with heartbeats
// for the CPU. A transfer to a slow receiver costs memory but little CPU time, so the next transfer
// starts beside it. A transfer whose receiver has stopped reading is ended.
//
// Each layer of an image is one transfer. A node's next layer skips the queue, or no node would get its
// image before all others had nearly got theirs, and its download would look stalled.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import type { SteadyClock } from '../../net/base/clock.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'

/** Writes the data of one transfer. */
export type Transfer = (sink: Pick<MuxStream, 'write'>) => Promise<void>
type Receiver = Pick<MuxStream, 'write' | 'reset' | 'signal'>

export const fastTransfersMax = 3
/** Each transfer needs about 2 MB for its compressor and its buffers. */
export const transfersMax = 16
const slowMsMin = 1_000
export const stallMsMax = 120_000
/** A node unpacks a layer within this time, and asks for the next one. */
const continuedMsMax = 60_000

export class TransferQueue {
  readonly #clock: SteadyClock
  readonly #all = createSemaphore(transfersMax)
  readonly #fast = createSemaphore(fastTransfersMax)
  /** The nodes that have recently received a transfer, with the times of its end. */
  readonly #served = new Map<NodeId, number>()

  constructor(clock: SteadyClock) {
    this.#clock = clock
  }

  /** Runs the transfer in its turn. Throws the error of the transfer or of the stream. */
  run(nodeId: NodeId, stream: Receiver, transfer: Transfer): Promise<void> {
    for (const [id, atMs] of this.#served)
      if (this.#clock.steadyMs() - atMs > continuedMsMax) this.#served.delete(id)
    const turn = { isUrgent: this.#served.delete(nodeId) }
    return this.#all.run(
      async () => {
        const { done } = await this.#fast.run(
          async () => {
            const slow = Promise.withResolvers<void>()
            const done = transfer({ write: this.#watchWrites(stream, slow.resolve) })
            await Promise.race([done, slow.promise])
            return { done }
          },
          stream.signal,
          turn,
        )
        await done
        this.#served.set(nodeId, this.#clock.steadyMs())
      },
      stream.signal,
      turn,
    )
  }

  #watchWrites(stream: Receiver, onSlow: () => void): Receiver['write'] {
    const clock = this.#clock
    const end = (): void => {
      const text = `the transfer made no progress for ${stallMsMax / 1_000} seconds`
      stream.reset(new CodedError('timeout', text))
    }
    let waitedMs = 0
    return async (bytes) => {
      const startMs = clock.steadyMs()
      let cancel = clock.after(slowMsMin, () => {
        onSlow()
        cancel = clock.after(stallMsMax - slowMsMin, end)
      })
      await stream.write(bytes).finally(() => cancel())
      waitedMs += clock.steadyMs() - startMs
      if (waitedMs >= slowMsMin) onSlow()
    }
  }
}
