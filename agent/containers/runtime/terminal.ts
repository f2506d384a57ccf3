// Wraps the master side of a container's terminal. Writes act as keyboard input, and reads return
// the screen output.

import type { Socket } from 'node:net'
import { ReadStream } from 'node:tty'
import { checked, libc } from '../../../net/native/ffi.ts'

export interface ContainerTerminal {
  /** A duplex stream. It reads nothing until a listener is attached. */
  readonly stream: Socket
  readonly resize: (size: { readonly rows: number; readonly columns: number }) => void
}

const TIOCSWINSZ = 0x5414n

/** Wraps a terminal descriptor and takes ownership of it. */
export function openTerminal(fd: number): ContainerTerminal {
  // Despite its name, a tty ReadStream is duplex.
  const stream = new ReadStream(fd)
  // When the last program on the terminal exits, reads fail with EIO.
  stream.on('error', () => stream.destroy())
  return {
    stream,
    resize: ({ rows, columns }) => {
      if (stream.destroyed) return
      const size = Buffer.alloc(8)
      size.writeUInt16LE(rows, 0)
      size.writeUInt16LE(columns, 2)
      checked('resizing the terminal', libc().ioctl(fd, TIOCSWINSZ, size))
    },
  }
}
