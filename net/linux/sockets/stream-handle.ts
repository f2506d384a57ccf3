// Writes directly to the descriptor of a socket, bypassing Node's stream. For a small message, the
// stream's overhead is as large as the cost of the system call. The descriptor comes from a private
// field of the socket; see net/native/README.md.

import type { Socket } from 'node:net'
import { fastLibc } from '../../native/ffi.ts'
import { descriptorOf } from './socket.ts'

/**
 * Writes bytes to the socket's descriptor and returns the number written. Nothing is written if
 * earlier bytes are still queued in Node's stream. The caller must pass the remaining bytes to that
 * stream, which waits for buffer space or reports the connection's error.
 */
export function writeAtOnce(socket: Socket, bytes: Uint8Array): number {
  if (socket.writableLength > 0 || socket.writableCorked > 0 || socket.writableEnded) return 0
  const fd = descriptorOf(socket)
  if (fd === undefined) return 0
  return Math.max(0, fastLibc().write(fd, bytes as Buffer, bytes.length))
}
