// Hijacked connections: attach and exec take a connection over from HTTP.
//
//   client: POST ... Upgrade: tcp     ->  101, then bytes both ways
//   client without the upgrade        ->  200, then what the program writes, to its end
//
// Without a terminal, what is written comes in frames that say which stream it is of
// (agent/base/log-frames.ts).

import type { Socket } from 'node:net'
import type { Duplex, Writable } from 'node:stream'
import { drained } from '../../base/drained.ts'
import type { EngineRequestContext } from './request-context.ts'

export interface RawStream {
  /** What the client sends; undefined if it cannot send anything. */
  readonly input: Duplex | undefined
  /** Resolves when there is room for more. What a client that has gone would get is dropped. */
  readonly write: (bytes: Uint8Array) => Promise<void>
  readonly end: () => void
  /** Aborts when the client has gone. */
  readonly signal: AbortSignal
}

const types = {
  raw: 'application/vnd.docker.raw-stream',
  framed: 'application/vnd.docker.multiplexed-stream',
} as const

/** Takes the connection over. From then on an error can only end it. */
export function takeOver(
  call: EngineRequestContext,
  { isFramed }: { readonly isFramed: boolean },
): RawStream {
  const { upgraded, response, signal } = call
  const type = isFramed ? types.framed : types.raw
  if (upgraded === undefined) {
    response.writeHead(200, { 'Content-Type': type })
    response.flushHeaders()
    return { input: undefined, write: writerOf(response), end: () => response.end(), signal }
  }
  response.detachSocket(upgraded as Socket)
  upgraded.write(
    `HTTP/1.1 101 UPGRADED\r\nContent-Type: ${type}\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n`,
  )
  return { input: upgraded, write: writerOf(upgraded), end: () => upgraded.end(), signal }
}

function writerOf(output: Writable): RawStream['write'] {
  return async (bytes) => {
    if (!output.destroyed && !output.write(bytes)) await drained(output)
  }
}
