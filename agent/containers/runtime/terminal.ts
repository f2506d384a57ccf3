// A terminal from the side where people sit: what is written is typed, what is read is shown.

import type { Socket } from 'node:net'
import { ReadStream } from 'node:tty'
import { checked, libc } from '../../../net/native/ffi.ts'

export interface ContainerTerminal {
  /** Both ways. Nothing is read before somebody listens. */
  readonly stream: Socket
  readonly resize: (size: { readonly rows: number; readonly columns: number }) => void
}

const TIOCSWINSZ = 0x5414n

/** Takes the descriptor over. */
export function openTerminal(fd: number): ContainerTerminal {
  // It is duplex, whatever its name says.
  const stream = new ReadStream(fd)
  // The end of the last program on a terminal comes as an error (EIO).
  stream.on('error', () => stream.destroy())
  return {
    stream,
    resize: ({ rows, columns }) => {
      if (stream.destroyed) return
      const size = Buffer.alloc(8)
      size.writeUInt16LE(rows, 0)
      size.writeUInt16LE(columns, 2)
      checked('size of a terminal', libc().ioctl(fd, TIOCSWINSZ, size))
    },
  }
}
