// Upgrades an HTTP connection to a raw byte stream, as `exec` and `attach` require. The client
// sends `Upgrade: tcp`, and after the 101 response both sides send raw bytes. Each upgraded stream
// uses its own connection.

import type { Duplex } from 'node:stream'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { type HttpTarget, openTarget } from './unix-http.ts'

/**
 * An upgraded connection. Calling `socket.end` closes the sending direction and leaves the
 * receiving direction open.
 */
export interface UpgradedConnection {
  readonly socket: Duplex
  /** The stream data that arrived together with the response head. */
  readonly head: Uint8Array
}

/** The status and body of a response that rejected the upgrade. */
export interface UpgradeRejection {
  readonly status: number
  readonly text: string
}

const headBytesMax = 64 * 1024
const headEnd = '\r\n\r\n'

/**
 * Sends an upgrade request with an optional JSON body. Throws `unavailable` if the server is not
 * listening or the connection breaks.
 */
export async function openUpgradedConnection(
  target: HttpTarget,
  { path, body }: { readonly path: string; readonly body?: unknown },
): Promise<UpgradedConnection | UpgradeRejection> {
  const unavailable = (cause: unknown): CodedError =>
    new CodedError('unavailable', `POST ${path}: ${reasonOf(cause)}`, { cause })
  const socket = await openTarget(target, { allowHalfOpen: true }).catch((error: unknown) => {
    throw error instanceof CodedError ? error : unavailable(error)
  })
  const text = body === undefined ? '' : JSON.stringify(body)
  const lines = [
    `POST ${path} HTTP/1.1`,
    ...['Host: agent', 'Connection: Upgrade', 'Upgrade: tcp', 'Content-Type: application/json'],
    `Content-Length: ${Buffer.byteLength(text)}`,
  ]
  socket.write(`${lines.join('\r\n')}${headEnd}${text}`)
  try {
    return await readResponse(socket)
  } catch (error) {
    socket.destroy()
    throw unavailable(error)
  }
}

function readResponse(socket: Duplex): Promise<UpgradedConnection | UpgradeRejection> {
  return new Promise((resolve, reject) => {
    let bytes: Buffer = Buffer.alloc(0)
    const take = (chunk: Buffer): void => {
      bytes = Buffer.concat([bytes, chunk])
      const end = bytes.indexOf(headEnd)
      if (end < 0 && bytes.length > headBytesMax) finish(() => reject(new Error('not HTTP')))
      // Only a 101 response, which accepts the upgrade, is handled here. For any other status,
      // reading continues until the server closes the connection.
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
