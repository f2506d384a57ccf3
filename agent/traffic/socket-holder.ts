// Exchanges listening sockets with the releases that have no traffic process. Such a release leaves its
// sockets in a holder, a small process that only sleeps. At its start, it copies the holder's
// descriptors with pidfd_getfd(2), which needs Linux 5.6, and then kills the holder.
//
// A traffic process is therefore registered as the holder. A released agent that returns, even after a
// crash, takes its sockets and ends it. The file that describes the holder is beside the API socket:
//
//   { "pid": 4711, "sockets": [{ "name": "port tcp * 80", "fd": 64, "inode": 123456 }] }
//
// The inodes prove that a process is the holder, because its ID may have been reused.

import { closeSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import {
  readFileSync,
  readlinkSync,
  replaceInMemory,
  rmSync,
} from '../../net/linux/kernel-files.ts'
import type { NamedSocket } from '../../net/linux/sockets/kept-sockets.ts'
import { takeDescriptorOf } from '../../net/linux/spawn.ts'
import { libc } from '../../net/native/ffi.ts'
import { count, flag, list, optional, struct, text } from '../../net/wire/check.ts'

export interface HeldSocket extends NamedSocket {
  readonly inode: number
}

interface Holder {
  readonly pid: number
  readonly sockets: readonly HeldSocket[]
  /** True for a traffic process, which this version adopts instead. */
  readonly isTraffic?: boolean
}

const SIGKILL = 9

const checkHolder = struct<Holder>('holder', {
  pid: count(),
  sockets: list(
    struct<HeldSocket>('socket', { name: text(512), fd: count(), inode: count() }),
    65_536,
  ),
  isTraffic: optional(flag),
})

export function holderPathOf(socketPath: string): string {
  return `${socketPath}.holder`
}

/** Registers a traffic process as the holder, and ends the holder of a released agent. */
export function registerHolder(path: string, { pid, sockets }: Holder): void {
  endHolder(path)
  if (sockets.length > 0) replaceInMemory(path, JSON.stringify({ pid, sockets, isTraffic: true }))
}

/**
 * Returns copies of the sockets that a released agent has left, which are closed on exec. The list is
 * empty if there are none. Throws the kernel's error, and leaves no copy open in that case.
 */
export function copyHeldSockets(path: string): readonly NamedSocket[] {
  const holder = readHolder(path)
  if (holder === undefined || !isReleasedHolder(holder)) return []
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

/** Removes the file, and ends the holder of a released agent. This closes the sockets that were not copied. */
export function endHolder(path: string): void {
  const holder = readHolder(path)
  if (holder !== undefined && isReleasedHolder(holder)) kill(holder.pid)
  rmSync(path, { force: true })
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

function isReleasedHolder({ pid, sockets: [first], isTraffic }: Holder): boolean {
  try {
    return (
      isTraffic !== true &&
      readlinkSync(`/proc/${pid}/fd/${first?.fd}`) === `socket:[${first?.inode}]`
    )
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
