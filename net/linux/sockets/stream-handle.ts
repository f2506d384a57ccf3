// Past Node's streams, to libuv's handle or the descriptor below a socket: a stream costs a small message as much as the
// kernel does.
//
// The handle is no public part of Node (DEP0111). The executable has one Node, and test/net/linux/sockets/stream-handle.test.ts
// tells whether another still fits. Source: lib/net.js and lib/internal/stream_base_commons.js of Node 26.

import type { Socket } from 'node:net'
import { fastLibc } from '../../native/ffi.ts'
import { bytesRead } from '../../native/unix-client.ts'
import { descriptorOf } from './socket.ts'

interface Handle {
  onread: (this: Handle, memory: ArrayBuffer | undefined) => unknown
}

/**
 * Hands bytes to the kernel, unless the socket's own stream has some that come before them. Returns how many
 * it took. The rest is for the stream, which waits for room, or finds that the connection has ended.
 */
export function writeAtOnce(socket: Socket, bytes: Uint8Array): number {
  if (socket.writableLength > 0 || socket.writableCorked > 0 || socket.writableEnded) return 0
  const fd = descriptorOf(socket)
  if (fd === undefined) return 0
  return Math.max(0, fastLibc().write(fd, bytes as Buffer, bytes.length))
}

/**
 * For a socket that flows, and is never paused again: bytes come to `onBytes` in place of 'data', as soon as the stream
 * holds none that come before them. Its end and its errors are told as before.
 */
export function readAtOnce(socket: Socket, onBytes: (bytes: Uint8Array) => void): void {
  const { _handle: handle } = socket as { _handle?: Handle | null }
  if (handle === undefined || handle === null) return
  const { onread } = handle
  handle.onread = (memory) => {
    const bytes = socket.readableLength === 0 && !socket.destroyed ? bytesRead(memory) : undefined
    return bytes === undefined ? onread.call(handle, memory) : onBytes(bytes)
  }
}
