// Contains the agent's code for starting launchers (see launch.ts) and reading their notifications.

import { closeSync, constants, openSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { openProgramFile, spawnProgram } from '../../../../net/linux/spawn.ts'
import { hasErrno } from '../../../../net/native/ffi.ts'
import { readPipe } from '../../../base/sockets.ts'
import { isAbsent } from '../../../storage/disk.ts'
import { launchFiles, readStatus } from './launch-status.ts'

export interface NotifyFifo {
  readonly close: () => void
}

/**
 * Reads the FIFO in a container's directory. Each byte signals a change, and EOF means that the
 * launcher has exited. No callbacks run after `close`.
 */
export function openNotifyFifo(
  directory: string,
  on: { readonly change: () => void; readonly end: () => void },
): NotifyFifo {
  const fd = openSync(
    join(directory, launchFiles.notify),
    constants.O_RDONLY | constants.O_NONBLOCK,
  )
  const socket = readPipe(fd)
  let isOpen = true
  socket.on('data', () => isOpen && on.change())
  socket.on('close', () => isOpen && on.end())
  return {
    close: () => {
      isOpen = false
      socket.destroy()
    },
  }
}

/**
 * Opens the FIFO through which a running launcher notifies the agent. Returns undefined if the
 * launcher has exited. A write end of the FIFO is kept open until the reader is ready, so that no
 * notification is lost. A system error is thrown, unless it proves that the launcher has exited.
 */
export function findNotifyFifo(
  directory: string,
  on: Parameters<typeof openNotifyFifo>[1],
): NotifyFifo | undefined {
  let fd: number
  try {
    fd = openSync(join(directory, launchFiles.notify), constants.O_WRONLY | constants.O_NONBLOCK)
  } catch (error) {
    // Either no launcher has the FIFO open, or the FIFO does not exist.
    if (codeOf(error) === 'ENXIO' || isAbsent(error)) return undefined
    throw error
  }
  try {
    return openNotifyFifo(directory, on)
  } finally {
    closeSync(fd)
  }
}

/**
 * Kills a launcher, which also kills its container. Returns false if the launcher has already
 * exited.
 */
export function killLauncher(directory: string): boolean {
  const pid = Number(readStatus(directory)?.launcher ?? 0)
  if (pid <= 1 || !isIn(pid, directory)) return false
  process.kill(pid, 'SIGKILL')
  return true
}

/**
 * Reports whether `directory` is the working directory of the process. If so, the process is the
 * container's launcher. The process ID alone cannot identify the launcher, because the ID may have
 * been reused.
 */
function isIn(pid: number, directory: string): boolean {
  try {
    const [here, there] = [statSync(directory), statSync(`/proc/${pid}/cwd`)]
    return here.ino === there.ino && here.dev === there.dev
  } catch {
    return false
  }
}

/** True once the file system that holds the container directories has refused to execute a file. */
let runsFromMemory = false

/**
 * Starts a launcher from a file in its directory, or from memory if the file system is mounted
 * noexec.
 */
export function spawnLauncher(
  directory: string,
  bytes: Buffer,
  descriptors: readonly number[],
): number {
  const path = join(directory, launchFiles.program)
  if (!runsFromMemory) {
    try {
      writeFileSync(path, bytes, { mode: 0o700 })
      return spawnProgram({ path, descriptors })
    } catch (error) {
      if (!hasErrno(error, 'EACCES')) throw error
      runsFromMemory = true
      rmSync(path, { force: true })
    }
  }
  return spawnFromMemory(bytes, descriptors)
}

/** Starts an executable that exists only in memory, where it cannot be modified afterwards. */
export function spawnFromMemory(bytes: Buffer, descriptors: readonly number[]): number {
  const { path, fd } = openProgramFile('skep')
  try {
    writeFileSync(path, bytes, { mode: 0o700 })
    return spawnProgram({ path, descriptors })
  } finally {
    closeSync(fd)
  }
}
