// Wraps a stream to another node as a Node.js Duplex, so that it can be piped or used in place of a
// socket.

import { Duplex } from 'node:stream'
import type { MuxStream } from '../../net/wire/mux-stream.ts'

/**
 * Returns a Duplex for the stream. `head` is data that has already been read from it. As with
 * sockets (net/linux/sockets/tcp-socket.ts), an error only closes the Duplex, even if it has no
 * error listener.
 */
export function asDuplex(stream: MuxStream, head: Uint8Array): Duplex {
  let rest: Uint8Array | undefined = head.length > 0 ? head : undefined
  let [isEnded, isPeerEnded] = [false, false]
  const duplex = new Duplex({
    allowHalfOpen: true,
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
      stream.write(chunk).then(() => done(), done)
    },
    final(done) {
      isEnded = true
      stream.end()
      done()
    },
    destroy(error, done) {
      // Node also destroys a Duplex after both directions have ended normally. Do not reset the
      // stream in that case, because its last bytes may still be waiting to be sent.
      if (error !== null || !isEnded || !isPeerEnded) stream.reset()
      done(error)
    },
  })
  return duplex.on('error', () => undefined)
}
