// Makes system calls that can block, and for which Node has no asynchronous function, in a small
// generated program. Starting such a program takes less than a millisecond.
//
//   the program's report:   | its process ID 8 | the failed instruction 8 | its result, or 0  8 | output |

import { closeSync } from 'node:fs'
import { untilAborted } from '../../../../net/base/abort.ts'
import { EINTR } from '../../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../../net/linux/spawn.ts'
import { systemError } from '../../../../net/native/ffi.ts'
import { readPipe } from '../../../base/sockets.ts'
import { detachFromAgent } from './launch.ts'
import { spawnFromMemory } from './launcher.ts'
import { failureAddress, ProgramBuilder } from './syscall-program.ts'

export interface HelperOptions {
  /** The name of the operation in error messages. The default is the name of the failed call. */
  readonly what?: string
  /** A descriptor that the program gets as `givenFd`. */
  readonly fd?: number
  /** Kills the program. */
  readonly signal?: AbortSignal
  readonly outputBytes?: number
}

const wordBytes = 8
const reportFd = 0
export const givenFd = 1

/**
 * Runs the instructions in a new process, and returns the bytes that they have stored at the address
 * `output`. Throws with the errno of a call that fails.
 */
export async function runHelper(
  { what, fd, signal = new AbortController().signal, outputBytes = 0 }: HelperOptions,
  emit: (program: ProgramBuilder, output: number) => void,
): Promise<Buffer> {
  signal.throwIfAborted()
  const program = new ProgramBuilder()
  const [pid, output] = [program.variable(), program.space(outputBytes)]
  const given = fd === undefined ? [] : [fd]
  detachFromAgent(program, 1 + given.length)
  program.call('getpid', [], { to: pid })
  program.call('write', [reportFd, pid.address, wordBytes])
  emit(program, output)
  // A failure that the program has handled, as on an old kernel, is not its result.
  program.subtract(0, 0, { to: failureAddress + wordBytes })
  program.place(program.fault)
  program.call('write', [reportFd, failureAddress, 2 * wordBytes], { onError: 'ignore' })
  program.call('write', [reportFd, output, outputBytes], { onError: 'ignore' })
  program.call('exit_group', [0], { onError: 'ignore' })
  const { bytes, stepAt } = program.build()
  const reports = openPipe()
  try {
    waitForEnd(spawnFromMemory(bytes, [reports.write, ...given]))
  } catch (error) {
    closeSync(reports.read)
    throw error
  } finally {
    closeSync(reports.write)
  }
  const report = await readReport(reports.read, signal)
  if (report.length < 3 * wordBytes + outputBytes) throw systemError(what ?? 'a helper', EINTR)
  const [instruction = 0, result = 0] = [1, 2].map((at) =>
    Number(report.readBigInt64LE(at * wordBytes)),
  )
  if (result < 0) throw systemError(what ?? stepAt(instruction), -result)
  return report.subarray(3 * wordBytes)
}

async function readReport(fd: number, signal: AbortSignal): Promise<Buffer> {
  const pipe = readPipe(fd)
  let report = Buffer.alloc(0)
  const killIfAborted = (): void => {
    if (!signal.aborted || report.length !== wordBytes) return
    pipe.destroy()
    try {
      process.kill(Number(report.readBigInt64LE()), 'SIGKILL')
    } catch {
      // The program has just exited.
    }
  }
  pipe.on('data', (bytes: Buffer) => {
    report = Buffer.concat([report, bytes])
    killIfAborted()
  })
  try {
    await untilAborted(new Promise((resolve) => pipe.once('close', resolve)), signal)
  } finally {
    killIfAborted()
  }
  return report
}
