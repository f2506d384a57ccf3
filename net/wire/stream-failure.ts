// Passes the failure of a stream on without losing the data that preceded the failure. A server
// that rejects an upload, for example, sends its response and then resets the stream.

import type { CodedError } from '../../core/base/error.ts'
import type { MuxStream } from './mux-stream.ts'

/** The last data of a failed stream is abandoned if its receiver has not accepted it in this time. */
const deliveryMsMax = 10_000

/**
 * Limits the time for delivering the last data of a failed stream. Calls `giveUp` when that time is
 * over, unless the returned function has been called.
 */
export function limitDelivery(stream: MuxStream, giveUp: (error: CodedError) => void): () => void {
  let timer: NodeJS.Timeout | undefined
  const start = (): void => {
    const { failure } = stream
    if (failure !== undefined) timer = setTimeout(giveUp, deliveryMsMax, failure).unref()
  }
  if (stream.signal.aborted) start()
  else stream.signal.addEventListener('abort', start, { once: true })
  return () => {
    stream.signal.removeEventListener('abort', start)
    clearTimeout(timer)
  }
}

/** Connects two streams until both have closed. A reset is forwarded after the data that preceded it. */
export async function joinStreams(one: MuxStream, other: MuxStream): Promise<void> {
  await Promise.all([copy(one, other), copy(other, one)])
}

async function copy(from: MuxStream, to: MuxStream): Promise<void> {
  const cancel = limitDelivery(from, (error) => to.reset(error))
  try {
    for await (const bytes of from) {
      // If `to` has failed, the data is discarded until the opposite direction has been delivered.
      await to.write(bytes).catch(() => undefined)
    }
    to.end()
    await from.closed()
  } catch (error) {
    if (from.failure === undefined) throw error
  }
  if (from.failure !== undefined) {
    await to.sent()
    to.reset(from.failure)
  }
  cancel()
}
