// Replaces the program of this process with execve(2). The process keeps its ID, its children, its
// alarm and its fcntl locks, so a service manager notices nothing.

import { addressOf, checked, cString, errno, libc, systemError } from '../native/ffi.ts'
import { fstatSync, readdirSync, statSync } from './kernel-files.ts'
import { watchProcessExit } from './process-exit.ts'

const F_SETFD = 2
const F_SETLK = 6
const F_WRLCK = 1
const FD_CLOEXEC = 1n
const WNOHANG = 1
const SIGINT = 2
const SIGTERM = 15

export interface Execution {
  readonly path: string
  /** The command line, including the program's name. */
  readonly args: readonly string[]
  readonly environment: Readonly<Record<string, string | undefined>>
  /** The descriptors that stay open in addition to 0, 1 and 2. All others are closed. */
  readonly descriptors: readonly number[]
}

/**
 * Executes a program in this process. Throws the kernel's error if that fails, in which case all
 * descriptors are still open.
 */
export function execute({ path, args, environment, descriptors }: Execution): never {
  const kept = new Set([0, 1, 2, ...descriptors])
  // Errors are ignored, because the list contains the descriptor that was used to read it.
  for (const fd of openDescriptors()) libc().fcntl(fd, F_SETFD, kept.has(fd) ? 0n : FD_CLOEXEC)
  const variables = Object.entries(environment).flatMap(([name, value]) =>
    value === undefined ? [] : [`${name}=${value}`],
  )
  libc().execve(cString(path), stringArray(args), stringArray(variables))
  throw systemError(`execution of ${path}`, errno())
}

/** Returns a null-terminated array of pointers, followed by the strings to which they point. */
function stringArray(texts: readonly string[]): Buffer {
  const strings = texts.map(cString)
  let offset = (strings.length + 1) * 8
  const array = Buffer.from(new ArrayBuffer(strings.reduce((sum, s) => sum + s.length, offset)))
  for (const [index, string] of strings.entries()) {
    array.writeBigUInt64LE(addressOf(array) + BigInt(offset), index * 8)
    offset += string.copy(array, offset)
  }
  return array
}

/**
 * Lets SIGTERM and SIGINT end the process directly. A signal that a handler catches just before
 * execve would be lost. Signals that were caught earlier still reach Node's listeners.
 */
export function stopCatchingSignals(): void {
  const { signal } = libc()
  for (const number of [SIGINT, SIGTERM]) signal(number, null)
}

/** Keeps an inherited descriptor from being passed on to child processes. */
export function closeOnExec(fd: number): void {
  checked(`flags of descriptor ${fd}`, libc().fcntl(fd, F_SETFD, FD_CLOEXEC))
}

/** Locks a whole file with fcntl(2). Throws with EAGAIN if another process holds a lock. */
export function lockForWriting(fd: number): void {
  // A struct flock starts with the lock's type. Zeros in the other fields select the whole file.
  const lock = Buffer.alloc(32)
  lock.writeInt16LE(F_WRLCK)
  checked(`lock of descriptor ${fd}`, libc().fcntl(fd, F_SETLK, addressOf(lock)))
}

/** Returns this process's descriptors for a file. It is called after the daemon has stopped. */
export function descriptorsOf(path: string): readonly number[] {
  const file = statSync(path, { throwIfNoEntry: false })
  return openDescriptors().filter((fd) => {
    try {
      const open = fstatSync(fd)
      return open.ino === file?.ino && open.dev === file.dev
    } catch {
      // The descriptor is closed, or SELinux forbids inspecting it.
      return false
    }
  })
}

function openDescriptors(): readonly number[] {
  return readdirSync('/proc/self/fd').map(Number)
}

/**
 * Reaps the children of the previous program when they exit, because Node does not know about them.
 * Call this before starting any child process.
 */
export function reapInheritedChildren(): void {
  const { waitpid } = libc()
  let found = 1
  while (found > 0) found = waitpid(-1, null, WNOHANG)
  // The result is -1 if no children remain.
  if (found < 0) return
  for (const pid of readdirSync('/proc').map(Number).filter(Number.isInteger)) {
    // For a process that is not a child, waitpid returns -1.
    if (waitpid(pid, null, WNOHANG) !== 0) continue
    watchProcessExit(pid, () => waitpid(pid, null, WNOHANG))
  }
}
