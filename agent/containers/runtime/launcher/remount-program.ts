// Replaces a bind mount in the mount namespace of a running process. Node cannot enter another
// mount namespace, because its threads share their root directory, so a generated program does it.
//
//   open_tree(source) --> setns --> umount2(target) --> move_mount(target) --> read-only again
//
// The old mount must be removed first, because the kernel does not mount over a deleted file.

import { closeSync, readSync } from 'node:fs'
import { getSystemErrorName } from 'node:util'
import { CodedError } from '../../../../core/base/error.ts'
import { MNT_DETACH } from '../../../../net/linux/constants.ts'
import { openPipe, waitForEnd } from '../../../../net/linux/spawn.ts'
import { spawnFromMemory } from './launcher.ts'
import { failureAddress, type Program, ProgramBuilder } from './syscall-program.ts'
import { AT_FDCWD } from './syscalls.ts'

export interface Remount {
  /** A descriptor of the mount namespace, which the caller must close. */
  readonly namespaceFd: number
  /** A path on the host. */
  readonly source: string
  /** The mount point in the namespace. */
  readonly target: string
  readonly isReadOnly: boolean
}

const OPEN_TREE_CLONE = 1
const MOVE_MOUNT_F_EMPTY_PATH = 4
const UMOUNT_NOFOLLOW = 8
/** MS_RDONLY | MS_REMOUNT | MS_BIND */
const readOnlyFlags = 1 | 32 | 4096
/** The program's descriptors. */
const [reportFd, namespaceFd] = [0, 1]
const failureBytes = 16

/** Mounts the source in place of the mount at the target. Needs Linux 5.2. Throws `unavailable`. */
export function remount(plan: Remount): void {
  const program = remountProgram(plan)
  const pipe = openPipe()
  try {
    try {
      waitForEnd(spawnFromMemory(program.bytes, [pipe.write, plan.namespaceFd]))
    } finally {
      closeSync(pipe.write)
    }
    const report = Buffer.alloc(failureBytes)
    if (readSync(pipe.read, report) < failureBytes) {
      throw new CodedError('unavailable', 'the helper process was killed')
    }
    const result = Number(report.readBigInt64LE(8))
    if (result >= 0) return
    const step = program.stepAt(Number(report.readBigInt64LE(0)))
    throw new CodedError('unavailable', `${step}: ${getSystemErrorName(result)}`)
  } finally {
    closeSync(pipe.read)
  }
}

function remountProgram({ source, target, isReadOnly }: Remount): Program {
  const program = new ProgramBuilder()
  const [mount, path] = [program.variable(), program.text(target)]
  program.callPath('open_tree', [AT_FDCWD, program.text(source), OPEN_TREE_CLONE], { to: mount })
  program.call('setns', [namespaceFd, 0])
  program.callPath('umount2', [path, MNT_DETACH | UMOUNT_NOFOLLOW])
  program.callPath('move_mount', [mount, program.text(''), AT_FDCWD, path, MOVE_MOUNT_F_EMPTY_PATH])
  if (isReadOnly) program.callPath('mount', [0, path, 0, readOnlyFlags, 0])
  // If no instruction has failed, the program reports zeros.
  program.place(program.fault)
  program.call('write', [reportFd, failureAddress, failureBytes], { onError: 'ignore' })
  program.call('exit_group', [0], { onError: 'ignore' })
  return program.build()
}
