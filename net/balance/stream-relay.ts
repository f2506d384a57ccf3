// The relay for connections that pass through the multiplexer, which provides Node.js streams. The
// multiplexer is used in three cases: the other agent is older, only a manager can reach the other
// node, or the tunnel is not established yet.
//
// The relay preserves TCP semantics: it forwards a half-close as a half-close and a reset as a
// reset, and it stops reading from one side while the other side is full.

import type { Socket, SocketConstructorOpts } from 'node:net'
import type { Duplex } from 'node:stream'
import { isTcp, openSocket } from '../linux/sockets/tcp-socket.ts'
import { closeFd } from '../native/ffi.ts'
import { noteBuffer } from '../native/gc-pressure.ts'
import { type ClientFlow, FlowMeter, type TaskBackend } from './backend.ts'
import { reset } from './mesh/mesh.ts'

const keepAliveMs = 60_000
/**
 * After `end` is called, the client and the task must close their sides of the connection within
 * this time.
 */
const endMs = 1_000

export interface StreamRelayPlan {
  readonly client: Duplex
  readonly upstream: Duplex
  readonly backend: TaskBackend
  readonly nowMs: () => number
}

export class StreamRelay extends FlowMeter implements ClientFlow {
  readonly #sides: readonly Duplex[]
  #endedAtMs: number | undefined

  /** Starts relaying, and continues until both sides have ended. */
  constructor({ client, upstream, backend, nowMs }: StreamRelayPlan) {
    super(backend, nowMs)
    this.#sides = [client, upstream]
    // These listeners must be registered first. They check `client.destroyed`, and the listeners of
    // `#forward` destroy the client.
    upstream.once('end', () => this.noteTaskGone(client.destroyed || client.readableEnded))
    upstream.once('error', () => this.noteTaskGone(client.destroyed))
    this.#forward(client, upstream, true)
    this.#forward(upstream, client, false)
    for (const side of this.#sides) {
      if (isTcp(side)) side.setKeepAlive(true, keepAliveMs)
    }
    client.resume()
    if (client.destroyed) reset(upstream)
  }

  end(): void {
    const nowMs = this.nowMs()
    if (this.#endedAtMs === undefined) {
      this.#endedAtMs = nowMs
      for (const side of this.#sides) side.end()
    } else if (nowMs - this.#endedAtMs >= endMs) {
      // The client or the task has not closed its side in time, so both sockets are destroyed. This
      // is common with connection pools, which often do not notice a closed connection until they
      // use it again.
      for (const side of this.#sides) side.destroy()
    }
  }

  destroy(): void {
    for (const side of this.#sides) reset(side)
  }

  #forward(from: Duplex, to: Duplex, isFromClient: boolean): void {
    from.on('data', (chunk: Buffer) => {
      if (isTcp(from)) noteBuffer(chunk.length)
      this.noteBytes(chunk.length, isFromClient)
      if (!to.write(chunk)) from.pause()
    })
    to.on('drain', () => {
      this.noteActivity()
      from.resume()
    })
    from.on('end', () => to.end())
    // A failure on one side must not look like an orderly close to the other side.
    from.on('error', () => reset(to))
    from.on('close', () => {
      if (!from.readableEnded) to.destroy()
    })
  }
}

/** Wraps a descriptor in a Node socket that does not read yet. Closes the descriptor if that fails. */
export function adoptSocket(fd: number): Socket {
  // The option `manualStart` is missing from Node's type declarations.
  const options: SocketConstructorOpts & { readonly manualStart: boolean } = {
    fd,
    allowHalfOpen: true,
    manualStart: true,
  }
  try {
    return openSocket(options)
  } catch (error) {
    closeFd(fd)
    throw error
  }
}
