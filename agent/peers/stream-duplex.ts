// Wraps a stream to another node as a Node.js Duplex, so that it can be piped or used in place of a
// socket.

import { Duplex } from 'node:stream'
import type { CodedError } from '../../core/base/error.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { limitDelivery } from '../../net/wire/stream-failure.ts'

/**
 * Returns a Duplex for the stream. `head` is data that has already been read from it. As with
 * sockets (net/linux/sockets/tcp-socket.ts), an error only closes the Duplex, even if it has no
 * error listener.
 *
 * The Duplex reports a failure only after the data that preceded it has been consumed, and discards
 * writes in the meantime. An empty write or `end` completes when all earlier data has been sent.
 * If the Duplex is destroyed early, the peer receives the error that `explain` returns.
 */
export function asDuplex(
  stream: MuxStream,
  head: Uint8Array,
  explain?: () => CodedError | undefined,
): Duplex {
  let rest: Uint8Array | undefined = head.length > 0 ? head : undefined
  let [isEnded, isPeerEnded] = [false, false]
  const duplex = new Duplex({
    allowHalfOpen: true,
    // The Duplex must not read ahead, because a failure would discard its buffer.
    readableHighWaterMark: 0,
    read() {
      if (rest !== undefined) {
        const bytes = rest
        rest = undefined
        this.push(bytes)
        return
      }
      stream.read().then(
        (bytes) => {
          isPeerEnded = bytes === undefined
          this.push(bytes ?? null)
        },
        (error: unknown) => this.destroy(error instanceof Error ? error : undefined),
      )
    },
    write(chunk: Uint8Array, _encoding, done) {
      const written = chunk.length === 0 ? stream.sent() : stream.write(chunk)
      const finish = (): void => done()
      written.then(finish, finish)
    },
    final(done) {
      isEnded = true
      stream.end()
      void stream.sent().then(() => done())
    },
    destroy(error, done) {
      cancel()
      // Node also destroys a Duplex after both directions have ended normally. Do not reset the
      // stream in that case, because its last bytes may still be waiting to be sent.
      if (error !== null || !isEnded || !isPeerEnded) stream.reset(explain?.())
      done(error)
    },
  })
  const cancel = limitDelivery(stream, (error) => duplex.destroy(error))
  // After the peer's half-close, no further read can report a failure.
  duplex.once('end', () => {
    void stream.closed().then(() => stream.failure && duplex.destroy(stream.failure))
  })
  return duplex.on('error', () => undefined)
}
