// Stream duplex: a stream to another node as one of Node's own, to be piped, or to stand where a socket stands.

import { Duplex } from 'node:stream'
import type { MuxStream } from '../../net/wire/mux-stream.ts'

/**
 * `head` is what was read of the stream already. As with sockets (net/linux/sockets/tcp-socket.ts), an error is its
 * end and no more, also where nobody listens for it.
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
      // Node destroys what has ended both ways, while the last bytes may still wait to leave.
      if (error !== null || !isEnded || !isPeerEnded) stream.reset()
      done(error)
    },
  })
  return duplex.on('error', () => undefined)
}
