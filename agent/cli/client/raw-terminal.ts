// Our side of a terminal whose other side is in a container: that one's line discipline does all that is to be
// done to lines, so ours has to pass each byte as it is.

import { checked, libc } from '../../../net/native/ffi.ts'

const [TCGETS, TCSETS] = [0x5401n, 0x5402n]

/** struct termios of the kernel: four words of flags (c_iflag, c_oflag, c_cflag, c_lflag), then 20 bytes. */
const [termiosSize, outputFlagsAt] = [36, 4]
const OPOST = 1

/**
 * Shows output as it comes. Node's raw mode leaves that to the terminal, which then puts a `\r` before each `\n`:
 * a program that moves the cursor down by `\n` finds it in the first column. The end of raw mode undoes this.
 */
export function passOutput(fd: number): void {
  const settings = Buffer.alloc(termiosSize)
  checked('settings of the terminal', libc().ioctl(fd, TCGETS, settings))
  settings.writeUInt32LE(settings.readUInt32LE(outputFlagsAt) & ~OPOST, outputFlagsAt)
  checked('raw output of the terminal', libc().ioctl(fd, TCSETS, settings))
}
