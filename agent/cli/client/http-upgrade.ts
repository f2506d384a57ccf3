// A conversation over HTTP's connection: after `Upgrade: tcp` and the answer 101 both sides send raw
// bytes, as exec and attach have it. Each takes a connection of its own.

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { type HttpTarget, openTarget } from './unix-http.ts'

/** Both directions of it; `end` closes ours and leaves the other open. */
export interface Conversation {
  readonly socket: Duplex
  /** What the server has sent already, behind its answer. */
  readonly head: Uint8Array
}

/** The server did not agree: its status and the text of its answer. */
export interface UpgradeRefusal {
  readonly status: number
  readonly text: string
}

const headBytesMax = 64 * 1024
const headEnd = '\r\n\r\n'

/** Sends a request, with a JSON body if there is any. Throws unavailable if nobody listens or the connection breaks. */
export async function openConversation(
  target: HttpTarget,
  { path, body }: { readonly path: string; readonly body?: unknown },
): Promise<Conversation | UpgradeRefusal> {
  const socket = await openTarget(target, { allowHalfOpen: true })
  const text = body === undefined ? '' : JSON.stringify(body)
  const lines = [
    `POST ${path} HTTP/1.1`,
    ...['Host: agent', 'Connection: Upgrade', 'Upgrade: tcp', 'Content-Type: application/json'],
    `Content-Length: ${Buffer.byteLength(text)}`,
  ]
  socket.write(`${lines.join('\r\n')}${headEnd}${text}`)
  try {
    return await readAnswer(socket)
  } catch (error) {
    socket.destroy()
    const reason = reasonOf(error)
    throw new CodedError('unavailable', `POST ${path}: ${reason}`, { cause: error })
  }
}

function readAnswer(socket: Duplex): Promise<Conversation | UpgradeRefusal> {
  return new Promise((resolve, reject) => {
    let bytes: Buffer = Buffer.alloc(0)
    const take = (chunk: Buffer): void => {
      bytes = Buffer.concat([bytes, chunk])
      const end = bytes.indexOf(headEnd)
      if (end < 0 && bytes.length > headBytesMax) finish(() => reject(new Error('not HTTP')))
      // A refusal is read to its end; a conversation has none.
      if (end < 0 || statusOf(bytes) !== 101) return
      socket.pause()
      finish(() => resolve({ socket, head: bytes.subarray(end + headEnd.length) }))
    }
    const over = (): void => {
      const end = bytes.indexOf(headEnd)
      if (end < 0) return finish(() => reject(new Error('the connection was closed')))
      const text = bytes.toString('utf8', end + headEnd.length)
      finish(() => resolve({ status: statusOf(bytes), text }))
      socket.destroy()
    }
    const broken = (error: Error): void => finish(() => reject(error))
    const finish = (act: () => void): void => {
      socket.off('data', take).off('end', over).off('error', broken)
      act()
    }
    socket.on('data', take).on('end', over).on('error', broken)
  })
}

function statusOf(bytes: Buffer): number {
  return Number(/^HTTP\/1\.[01] (\d{3})/.exec(bytes.toString('latin1', 0, 16))?.[1] ?? 0)
}
