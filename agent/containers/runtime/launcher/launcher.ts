// The agent's side of a launcher (launch.ts): starts it, and reads its notifications.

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
 * Reads the fifo in a container's folder: each byte is a notification, and its end is the launcher's own,
 * however it came. None is passed on once it is closed.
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
 * Opens the fifo if the launcher still has its other end; else undefined. That end is held until we
 * listen, so no notification is lost in between. Throws what the system says where it cannot
 * tell: the container may run.
 */
export function findNotifyFifo(
  directory: string,
  on: Parameters<typeof openNotifyFifo>[1],
): NotifyFifo | undefined {
  let fd: number
  try {
    fd = openSync(join(directory, launchFiles.notify), constants.O_WRONLY | constants.O_NONBLOCK)
  } catch (error) {
    // Nobody reads there, or there never was a fifo.
    if (codeOf(error) === 'ENXIO' || isAbsent(error)) return undefined
    throw error
  }
  try {
    return openNotifyFifo(directory, on)
  } finally {
    closeSync(fd)
  }
}

/** Ends a launcher, and its container with it. False if the folder's is gone. */
export function endLauncher(directory: string): boolean {
  const pid = Number(readStatus(directory)?.launcher ?? 0)
  if (pid <= 1 || !isIn(pid, directory)) return false
  process.kill(pid, 'SIGKILL')
  return true
}

/** A launcher stands in its folder. Its number alone may be another program's by now. */
function isIn(pid: number, directory: string): boolean {
  try {
    const [here, there] = [statSync(directory), statSync(`/proc/${pid}/cwd`)]
    return here.ino === there.ino && here.dev === there.dev
  } catch {
    return false
  }
}

/** Set where programs cannot run from the containers' folder. */
let runsFromMemory = false

/** Starts a launcher from its folder, or from memory where that is on a file system without programs. */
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

/** A program that is in memory only; nobody can change it after this. */
export function spawnFromMemory(bytes: Buffer, descriptors: readonly number[]): number {
  const { path, fd } = openProgramFile('skep')
  try {
    writeFileSync(path, bytes, { mode: 0o700 })
    return spawnProgram({ path, descriptors })
  } finally {
    closeSync(fd)
  }
}
