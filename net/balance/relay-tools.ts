// The poller, system calls and buffers that all published ports and tunnels of the ingress
// share.
//
// Node does not know about the poller's callbacks. If such a callback resolves a promise or uses a
// Node stream, that work makes no progress until Node handles its next event. Such work must
// therefore be scheduled with `setImmediate` or `poller.again`.

import { hasCode } from '../../core/base/error.ts'
import { Poller } from '../linux/sockets/poller.ts'
import { ReceiveBatch, receiveBatchBytes } from '../linux/sockets/receive-batch.ts'
import { SocketCalls } from '../linux/sockets/socket-calls.ts'
import { Memory } from '../native/memory.ts'

/**
 * The maximum number of empty kernel pipes that are kept for reuse with splice(2). A connection
 * keeps a pipe only while its receiving socket is full.
 */
const sparePipesMax = 32

export interface Pipe {
  readonly out: number
  readonly into: number
}

export class RelayTools {
  readonly poller: Poller
  readonly calls: SocketCalls
  readonly #pipes: Pipe[] = []
  #datagrams: ReceiveBatch | undefined

  constructor(poller: Poller, calls: SocketCalls) {
    this.poller = poller
    this.calls = calls
  }

  /** The receive buffer for datagrams, which is allocated on first use. */
  get datagrams(): ReceiveBatch {
    this.#datagrams ??= new ReceiveBatch(new Memory(receiveBatchBytes))
    return this.#datagrams
  }

  takePipe(): Pipe | undefined {
    return this.#pipes.pop() ?? this.calls.pipe()
  }

  /** Keeps a pipe for reuse. The pipe must be empty. */
  returnPipe(pipe: Pipe): void {
    if (this.#pipes.length < sparePipesMax) this.#pipes.push(pipe)
    else this.dropPipe(pipe)
  }

  dropPipe(pipe: Pipe): void {
    this.calls.close(pipe.out)
    this.calls.close(pipe.into)
  }
}

let shared: RelayTools | undefined

/**
 * Returns the shared poller and buffers, and creates them on first use. Throws `unavailable` if no
 * file descriptor is free for the poller.
 */
export function relayTools(): RelayTools {
  shared ??= new RelayTools(new Poller(), new SocketCalls())
  return shared
}

/** Like `relayTools`, but returns undefined instead of throwing `unavailable`. */
export function tryRelayTools(): RelayTools | undefined {
  try {
    return relayTools()
  } catch (error) {
    if (hasCode(error, 'unavailable')) return undefined
    throw error
  }
}
