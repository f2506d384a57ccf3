// Flushes a directory's file system to disk. syncfs(2) can block for a long time, so the agent does
// not call it in its own process. Instead, the agent generates and runs a tiny program that makes
// the call.

import { closeSync, constants, openSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { readBytes } from '../../../net/base/streams.ts'
import { EINTR } from '../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../net/linux/spawn.ts'
import { systemError } from '../../../net/native/ffi.ts'
import { readPipe } from '../../base/sockets.ts'
import { launchFiles } from './launcher/launch-status.ts'
import { spawnLauncher } from './launcher/launcher.ts'
import { ProgramBuilder } from './launcher/syscall-program.ts'

/**
 * Syncs the file system that contains `path`. A temporary helper program is written to that
 * directory to call syncfs(2). Throws with the errno of that call.
 */
export async function syncFileSystem(path: string): Promise<void> {
  const directory = openSync(path, constants.O_RDONLY | constants.O_DIRECTORY)
  const reports = openPipe()
  let pid: number
  try {
    pid = spawnLauncher(path, syncProgram(), [directory, reports.write])
  } catch (error) {
    closeSync(reports.read)
    throw error
  } finally {
    closeSync(directory)
    closeSync(reports.write)
    rmSync(join(path, launchFiles.program), { force: true })
  }
  const report = await readBytes(readPipe(reports.read))
  waitForEnd(pid)
  const result = report.length < 8 ? -EINTR : Number(report.readBigInt64LE())
  if (result < 0) throw systemError(`sync of ${path}`, -result)
}

function syncProgram(): Buffer {
  const program = new ProgramBuilder()
  const result = program.variable()
  program.call('syncfs', [0], { to: result, onError: 'ignore' })
  program.call('write', [1, result.address, 8], { onError: 'ignore' })
  program.call('exit_group', [0], { onError: 'ignore' })
  return program.build().bytes
}
