// Configures the local terminal for a session with a container. The container's terminal already
// handles line editing and line endings, so the local terminal must pass every byte unchanged.
// Also finds out whether the session has left input unread.

import { checked, libc } from '../../../net/native/ffi.ts'

const [TCGETS, TCSETS, FIONREAD] = [0x5401n, 0x5402n, 0x541bn]

/**
 * The kernel's struct termios has four flag words (c_iflag, c_oflag, c_cflag, c_lflag), followed by
 * 20 bytes.
 */
const [termiosSize, outputFlagsAt] = [36, 4]
const OPOST = 1

/**
 * Turns off the terminal's output processing. Node's raw mode leaves output processing on, so the
 * terminal inserts `\r` before each `\n`. The extra `\r` breaks programs that use `\n` only to move
 * the cursor down. Leaving raw mode restores the setting.
 */
export function disableOutputProcessing(fd: number): void {
  const settings = Buffer.alloc(termiosSize)
  checked('read the terminal settings', libc().ioctl(fd, TCGETS, settings))
  settings.writeUInt32LE(settings.readUInt32LE(outputFlagsAt) & ~OPOST, outputFlagsAt)
  checked('set the terminal to raw output', libc().ioctl(fd, TCSETS, settings))
}

/** Returns the number of bytes that wait to be read, or 0 if the descriptor does not report it. */
export function countUnreadBytes(fd: number): number {
  const count = Buffer.alloc(4)
  libc().ioctl(fd, FIONREAD, count)
  // The count of a file above 2 GB overflows, and must not become negative.
  return count.readUInt32LE()
}
