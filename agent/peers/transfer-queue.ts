// Limits the large transfers that a node sends at once.
//
//   queued --> fast (at most 3) --has waited a second for its receiver--> slow (at most 16 in all)
//
// Fast receivers are served a few at a time, because more transfers would only compete with heartbeats
// for the CPU. A transfer to a slow receiver costs memory but little CPU time, so the next transfer
// starts beside it. A transfer whose receiver has stopped reading is ended.

import { CodedError } from '../../core/base/error.ts'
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

export class TransferQueue {
  readonly #clock: SteadyClock
  readonly #all = createSemaphore(transfersMax)
  readonly #fast = createSemaphore(fastTransfersMax)

  constructor(clock: SteadyClock) {
    this.#clock = clock
  }

  /** Runs the transfer in its turn. Throws the error of the transfer or of the stream. */
  run(stream: Receiver, transfer: Transfer): Promise<void> {
    return this.#all.run(async () => {
      const { done } = await this.#fast.run(async () => {
        const slow = Promise.withResolvers<void>()
        const done = transfer({ write: this.#watchWrites(stream, slow.resolve) })
        await Promise.race([done, slow.promise])
        return { done }
      }, stream.signal)
      await done
    }, stream.signal)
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
