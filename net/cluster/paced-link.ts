// Keeps a transfer from filling the queue of a slow link, where heartbeats would wait behind it. TCP
// alone fills that queue, which holds several seconds of data in many modems.
//
// The window is the amount of data that the link has recently delivered within one horizon, which is
// its shortest round trip plus `queueMs`. No record is sent while more than that is unacknowledged. A
// link without a queue delivers several windows within a horizon, so its window keeps growing and
// limits nothing. On a full link, the window keeps about `queueMs` of data in the queue.

import type { SteadyClock } from '../base/clock.ts'
import type { TcpProgress } from '../linux/sockets/socket.ts'
import type { RecordLink } from '../wire/mux.ts'

/** This is well below the 1.5 s after which a node leaves its manager, and above the jitter of Wi-Fi. */
const queueMs = 400
/** The kernel's initial window has about the same size. */
const windowBytesFirst = 16 * 1024
/** Sending this much takes half a second at 64 kbit/s. */
const windowBytesMin = 4 * 1024
/** The kernel is asked at least this often during a transfer. It does not announce acknowledgements. */
const lookMsMax = 32

/** Wraps a link. `progress` returns undefined if the socket is closed or is not a TCP socket. */
export function pacedLink(
  link: RecordLink,
  progress: () => TcpProgress | undefined,
  clock: SteadyClock,
): RecordLink {
  const window = new SendWindow()
  let roomBytes = windowBytesFirst
  let lookedAtMs = -Infinity
  const awaitRoom = (onRoom: () => void, pauseMs: number): void => {
    const nowMs = clock.steadyMs()
    if (roomBytes <= 0 || nowMs - lookedAtMs >= lookMsMax) {
      const seen = progress()
      roomBytes = seen === undefined ? Infinity : window.roomBytes(seen, nowMs)
      lookedAtMs = nowMs
    }
    if (roomBytes > 0) onRoom()
    else clock.after(pauseMs, () => awaitRoom(onRoom, Math.min(2 * pauseMs, lookMsMax)))
  }
  return {
    send: (record, onSent) => {
      roomBytes -= record.length
      link.send(record, () => awaitRoom(onSent, 1))
    },
    dataBytesMax: () => Math.floor(window.sizeBytes / 2),
    listen: (listener) => link.listen(listener),
    useAes: (direction) => link.useAes(direction),
    close: () => link.close(),
    destroy: (error) => link.destroy(error),
  }
}

class SendWindow {
  sizeBytes = windowBytesFirst
  /** The kernel forgets its minimum after five minutes, and would then count the queue as distance. */
  #roundTripMsMin = Infinity
  /** The start of the current measurement, which lasts one horizon. */
  #start = { atMs: -Infinity, deliveredBytes: 0 }

  /** Updates the window, and returns how many more bytes may be sent. */
  roomBytes({ deliveredBytes, pendingBytes, roundTripMsMin }: TcpProgress, nowMs: number): number {
    this.#roundTripMsMin = Math.min(this.#roundTripMsMin, roundTripMsMin)
    const horizons = (nowMs - this.#start.atMs) / (this.#roundTripMsMin + queueMs)
    const carriedBytes = (deliveredBytes - this.#start.deliveredBytes) / Math.max(1, horizons)
    this.sizeBytes = Math.max(this.sizeBytes, carriedBytes)
    if (horizons >= 1) {
      // After a pause of the sender, the small amount says nothing about the link.
      const isQueued = horizons < 2 && pendingBytes > carriedBytes
      if (isQueued) this.sizeBytes = Math.max(windowBytesMin, carriedBytes)
      this.#start = { atMs: nowMs, deliveredBytes }
    }
    return this.sizeBytes - pendingBytes
  }
}
