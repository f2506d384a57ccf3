// Mounts and unmounts the file systems of volumes. These system calls block for minutes if a server
// does not respond, so the agent does not make them itself. A small generated program makes them,
// and the agent can kill that program.
//
//   the program's report:   | its process ID 8 | result of the failed call, or 0  8 |

import { closeSync } from 'node:fs'
import { untilAborted } from '../../../../net/base/abort.ts'
import {
  CLONE_NEWNS,
  EINTR,
  MNT_DETACH,
  MS_BIND,
  MS_REC,
  O_PATH,
} from '../../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../../net/linux/spawn.ts'
import { systemError } from '../../../../net/native/ffi.ts'
import { readPipe } from '../../../base/sockets.ts'
import { isBind, type MountRequest } from '../drivers/volume-options.ts'
import { isolateMounts, openHost } from './host-program.ts'
import { detachFromAgent } from './launch.ts'
import { spawnFromMemory } from './launcher.ts'
import { failureAddress, ProgramBuilder } from './syscall-program.ts'

const MS_REMOUNT = 32
const MS_SLAVE = 1 << 19
const statfsBytes = 120
const wordBytes = 8
const reportFd = 0

export interface VolumeMountPlan {
  readonly request: MountRequest
  readonly path: string
  /** If true, the mount is made in a private namespace, where it disappears immediately. */
  readonly isTrial: boolean
}

/** Mounts a file system. Like the other functions here, it throws with the call's errno. */
export async function mountVolume(plan: VolumeMountPlan, signal: AbortSignal): Promise<void> {
  const { request, path, isTrial } = plan
  const { type, device, flags, data } = request
  await run(signal, (program) => {
    if (isTrial) {
      program.call('unshare', [CLONE_NEWNS])
      isolateMounts(program)
    }
    const at = program.text(path)
    const values = [program.text(device), at, program.text(type), flags, program.text(data.join())]
    program.callPath('mount', values)
    if (!isBind(request)) return
    // Without this, unmounting a recursive bind mount would also unmount the host's file systems
    // below the source.
    program.callPath('mount', [0, at, 0, MS_REC | MS_SLAVE, 0])
    // The kernel ignores flags such as `ro` when it creates a bind mount.
    const hasFlags = (flags & ~(MS_BIND | MS_REC)) !== 0
    if (hasFlags) program.callPath('mount', [0, at, 0, (flags & ~MS_REC) | MS_REMOUNT, 0])
  })
}

/** Detaches all mounts at the path. Processes that still use them are not disturbed. */
export async function unmountVolume(path: string, signal: AbortSignal): Promise<void> {
  await run(signal, (program) => {
    const [again, done] = [program.label(), program.label()]
    program.place(again)
    program.callPath('umount2', [program.text(path), MNT_DETACH], { onZero: again, onError: done })
    program.place(done)
  })
}

/** Resolves when the file system responds. NFS and CIFS always ask their server for statfs(2). */
export async function probeVolume(path: string, signal: AbortSignal): Promise<void> {
  await run(signal, (program) => {
    const fd = program.variable()
    openHost(program, path, { flags: O_PATH, to: fd })
    program.call('fstatfs', [fd, program.space(statfsBytes)])
  })
}

/** Runs the instructions in a new process, and kills that process if the signal aborts. */
async function run(signal: AbortSignal, emit: (program: ProgramBuilder) => void): Promise<void> {
  signal.throwIfAborted()
  const program = new ProgramBuilder()
  const pid = program.variable()
  detachFromAgent(program, reportFd + 1)
  program.call('getpid', [], { to: pid })
  program.call('write', [reportFd, pid.address, wordBytes])
  emit(program)
  program.place(program.fault)
  program.call('write', [reportFd, failureAddress + wordBytes, wordBytes], { onError: 'ignore' })
  program.call('exit_group', [0], { onError: 'ignore' })
  const reports = openPipe()
  try {
    waitForEnd(spawnFromMemory(program.build().bytes, [reports.write]))
  } catch (error) {
    closeSync(reports.read)
    throw error
  } finally {
    closeSync(reports.write)
  }
  const result = await readResult(reports.read, signal)
  if (result < 0) throw systemError('mount', -result)
}

async function readResult(fd: number, signal: AbortSignal): Promise<number> {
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
  return report.length < 2 * wordBytes ? -EINTR : Number(report.readBigInt64LE(wordBytes))
}
