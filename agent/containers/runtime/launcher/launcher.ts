// Contains the agent's code for starting launchers (see launch.ts) and reading their notifications.

import { closeSync, constants } from 'node:fs'
import { join } from 'node:path'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { writeFileSync } from '../../../../net/linux/kernel-files.ts'
import { openProgramFile, spawnProgram } from '../../../../net/linux/spawn.ts'
import { openDescriptor } from '../../../base/async-files.ts'
import { readPipe } from '../../../base/sockets.ts'
import { openSync, statSync } from '../../../base/startup-files.ts'
import { isAbsent } from '../../../storage/disk.ts'
import { launchFiles, readStatusNow } from './launch-status.ts'

export interface NotifyFifo {
  readonly close: () => void
}

interface NotifyHandlers {
  readonly change: () => void
  readonly end: () => void
}

/** Without O_NOATIME, each read would update the FIFO's inode and could wait for the disk. */
const readFlags = constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOATIME

/**
 * Reads the FIFO in a container's directory. Each byte signals a change, and EOF means that the
 * launcher has exited. No callbacks run after `close`.
 */
export async function openNotifyFifo(directory: string, on: NotifyHandlers): Promise<NotifyFifo> {
  return readNotifyFifo(await openDescriptor(join(directory, launchFiles.notify), readFlags), on)
}

function readNotifyFifo(fd: number, on: NotifyHandlers): NotifyFifo {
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
export function findNotifyFifo(directory: string, on: NotifyHandlers): NotifyFifo | undefined {
  const path = join(directory, launchFiles.notify)
  let fd: number
  try {
    fd = openSync(path, constants.O_WRONLY | constants.O_NONBLOCK)
  } catch (error) {
    // Either no launcher has the FIFO open, or the FIFO does not exist.
    if (codeOf(error) === 'ENXIO' || isAbsent(error)) return undefined
    throw error
  }
  try {
    return readNotifyFifo(openSync(path, readFlags), on)
  } finally {
    closeSync(fd)
  }
}

/**
 * Kills a launcher, which also kills its container. Returns false if the launcher has already
 * exited.
 */
export function killLauncher(directory: string): boolean {
  const pid = findLauncher(directory)
  if (pid !== undefined) process.kill(pid, 'SIGKILL')
  return pid !== undefined
}

/** Returns the process ID of a container's launcher, unless the launcher has exited. */
export function findLauncher(directory: string): number | undefined {
  const pid = Number(readStatusNow(directory)?.launcher ?? 0)
  return pid > 1 && isIn(pid, directory) ? pid : undefined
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

/**
 * Starts an executable that exists only in memory. It cannot be modified afterwards, its start waits
 * for no disk, and the passwords in a container's environment are not stored with it.
 */
export function spawnFromMemory(
  bytes: Buffer,
  descriptors: readonly number[],
  title = 'skep-helper',
): number {
  const { path, fd } = openProgramFile('skep')
  try {
    writeFileSync(path, bytes, { mode: 0o700 })
    return spawnProgram({ path, title, descriptors })
  } finally {
    closeSync(fd)
  }
}
