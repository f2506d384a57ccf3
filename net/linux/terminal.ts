// Wraps the master side of a pseudo-terminal. Writes act as keyboard input, and reads return the screen output.

import type { Socket } from 'node:net'
import { ReadStream } from 'node:tty'
import { checked, closeFd, cString, errno, libc } from '../native/ffi.ts'
import { EAGAIN, O_CLOEXEC, O_NONBLOCK, O_RDWR } from './constants.ts'

export interface Terminal {
  /** A duplex stream. It reads nothing until a listener is attached. */
  readonly stream: Socket
  readonly resize: (size: { readonly rows: number; readonly columns: number }) => void
}

const TIOCSWINSZ = 0x5414n
const TIOCSPTLCK = 0x4004_5431n
const TIOCGPTN = 0x8004_5430n
const O_NOCTTY = 0o400
const F_SETFL = 4
/** The pause before the next write to a terminal whose program does not read. */
const retryMs = 10

/** Wraps a terminal descriptor and takes ownership of it. */
export function openTerminal(fd: number): Terminal {
  // Despite its name, a tty ReadStream is duplex.
  const stream = new ReadStream(fd)
  // When the last program on the terminal exits, reads fail with EIO.
  stream.on('error', () => stream.destroy())
  // Node writes to a master synchronously, which would stop this process while the terminal is full.
  libc().fcntl(fd, F_SETFL, BigInt(O_NONBLOCK))
  const write = (bytes: Buffer, done: () => void): void => {
    if (stream.destroyed || bytes.length === 0) return done()
    const count = Number(libc().write(fd, bytes, BigInt(bytes.length)))
    if (count >= 0) write(bytes.subarray(count), done)
    else if (errno() === EAGAIN) setTimeout(write, retryMs, bytes, done)
    else done()
  }
  stream._write = (chunk: Buffer | string, _encoding, done) => write(Buffer.from(chunk), done)
  stream._writev = (all, done) =>
    write(Buffer.concat(all.map(({ chunk }) => Buffer.from(chunk))), done)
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

/** Creates a terminal on the host. `path` names the side that a program opens. Throws the kernel's error. */
export function createTerminal(): Terminal & { readonly path: string } {
  const { open, ioctl } = libc()
  const fd = checked('new terminal', open(cString('/dev/ptmx'), O_RDWR | O_NOCTTY | O_CLOEXEC, 0))
  const number = Buffer.alloc(4)
  try {
    checked('unlocking the terminal', ioctl(fd, TIOCSPTLCK, number))
    checked('number of the terminal', ioctl(fd, TIOCGPTN, number))
  } catch (error) {
    closeFd(fd)
    throw error
  }
  return { ...openTerminal(fd), path: `/dev/pts/${number.readUInt32LE()}` }
}
