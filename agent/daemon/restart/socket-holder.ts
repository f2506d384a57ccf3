// Starts and ends the holder, a process that keeps the agent's listening sockets open while no agent
// has them. The holder is a generated program of a few kilobytes that only sleeps, and then exits.
// The next agent copies the descriptors with pidfd_getfd(2), which needs Linux 5.6.
//
// A file beside the API socket describes the holder. All versions must be able to read it, so fields
// may only be added:
//
//   { "pid": 4711, "sockets": [{ "name": "port tcp * 80", "fd": 64, "inode": 123456 }] }
//
// The inodes prove that a process is the holder, because its ID may have been reused.

import { closeSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import {
  fstatSync,
  openSync,
  readFileSync,
  readlinkSync,
  replaceInMemory,
  rmSync,
} from '../../../net/linux/kernel-files.ts'
import type { NamedSocket } from '../../../net/linux/sockets/kept-sockets.ts'
import { enlargeDatagramBuffer } from '../../../net/linux/sockets/socket.ts'
import { takeDescriptorOf, withInheritable } from '../../../net/linux/spawn.ts'
import { libc } from '../../../net/native/ffi.ts'
import { count, list, struct, text } from '../../../net/wire/check.ts'
import { spawnFromMemory } from '../../containers/runtime/launcher/launcher.ts'
import { ProgramBuilder } from '../../containers/runtime/launcher/syscall-program.ts'

interface HeldSocket extends NamedSocket {
  readonly inode: number
}

interface Holder {
  readonly pid: number
  readonly sockets: readonly HeldSocket[]
}

/** The kernel doubles this size, which then holds about 5,000 small datagrams. */
const datagramBufferBytes = 2 * 1024 * 1024
const PR_SET_NAME = 15
const SIGKILL = 9

const checkHolder = struct<Holder>('holder', {
  pid: count(),
  sockets: list(
    struct<HeldSocket>('socket', { name: text(512), fd: count(), inode: count() }),
    65_536,
  ),
})

/**
 * Starts a holder that lives for `seconds`, and ends the previous one. If the sockets cannot be
 * held, throws and leaves no holder.
 */
export function holdSockets(path: string, sockets: readonly NamedSocket[], seconds: number): void {
  endHolder(path)
  if (sockets.length === 0) return
  const fds = sockets.map(({ fd }) => fd)
  for (const fd of fds) enlargeDatagramBuffer(fd, datagramBufferBytes)
  const holder = withInheritable(fds, (copies) => ({
    pid: startHolder(seconds),
    sockets: sockets.map(({ name, fd }, at) => ({
      name,
      fd: copies[at] ?? 0,
      inode: fstatSync(fd).ino,
    })),
  }))
  try {
    // A holder whose descriptors cannot be copied would keep the next agent from binding its ports.
    closeSync(takeDescriptorOf({ pid: holder.pid, fd: holder.sockets[0]?.fd ?? 0 }))
    replaceInMemory(path, JSON.stringify(holder))
  } catch (error) {
    kill(holder.pid)
    throw error
  }
}

/**
 * Returns copies of the holder's sockets, which are closed on exec. The list is empty if there is
 * no holder. Throws the kernel's error, and leaves no copy open in that case.
 */
export function copyHeldSockets(path: string): readonly NamedSocket[] {
  const holder = readHolder(path)
  if (holder === undefined || !isAlive(holder)) return []
  const copies: NamedSocket[] = []
  try {
    for (const { name, fd } of holder.sockets) {
      copies.push({ name, fd: takeDescriptorOf({ pid: holder.pid, fd }) })
    }
    return copies
  } catch (error) {
    for (const { fd } of copies) closeSync(fd)
    throw error
  }
}

/** Ends the holder, if there is one. Sockets that no agent has copied are closed by this. */
export function endHolder(path: string): void {
  const holder = readHolder(path)
  if (holder !== undefined && isAlive(holder)) kill(holder.pid)
  rmSync(path, { force: true })
}

function startHolder(seconds: number): number {
  const program = new ProgramBuilder()
  // In its own session, the holder survives signals to the agent's terminal or process group.
  program.call('setsid', [], { onError: 'ignore' })
  program.call('prctl', [PR_SET_NAME, program.text('skep-sockets')], { onError: 'ignore' })
  program.call('nanosleep', [program.words([Math.ceil(seconds), 0]), 0])
  program.place(program.fault)
  program.call('exit_group', [0], { onError: 'ignore' })
  const nothing = openSync('/dev/null', 'r+')
  try {
    return spawnFromMemory(program.build().bytes, [nothing, nothing, nothing])
  } finally {
    closeSync(nothing)
  }
}

function kill(pid: number): void {
  try {
    process.kill(pid, SIGKILL)
  } catch (error) {
    if (codeOf(error) !== 'ESRCH') throw error
  }
  // The call fails immediately if the holder is not a child of this process.
  libc().waitpid(pid, null, 0)
}

function isAlive({ pid, sockets: [first] }: Holder): boolean {
  try {
    return readlinkSync(`/proc/${pid}/fd/${first?.fd}`) === `socket:[${first?.inode}]`
  } catch {
    return false
  }
}

/** Returns undefined if the file is missing or damaged. A holder then exits at its time limit. */
function readHolder(path: string): Holder | undefined {
  try {
    return checkHolder(JSON.parse(readFileSync(path, 'utf8')))
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof CodedError || codeOf(error) !== '')
      return undefined
    throw error
  }
}
