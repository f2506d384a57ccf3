// Starts programs with posix_spawn(3). Node's own spawn forks this process, which takes 3 ms if the
// process uses 70 MB and 30 ms if it uses 500 MB. Node does not track the child processes that are
// started here. Use this file only for Skep's own small helper programs, which communicate through
// the descriptors that they inherit.

import { addressOf, checked, closeFd, cString, errno, libc, systemError } from '../native/ffi.ts'
import { AF_UNIX, EACCES, EINVAL, O_CLOEXEC, SOCK_CLOEXEC, SOCK_STREAM } from './constants.ts'
import { openTmpfs } from './mount.ts'

const MFD_CLOEXEC = 1
/** Makes the memfd executable, even if vm.memfd_noexec sets a different default. */
const MFD_EXEC = 16
const F_DUPFD_CLOEXEC = 1030
/** These system call numbers are the same on all architectures. */
const pidfdOpen = 434n
const pidfdGetFd = 438n
/**
 * The descriptors for the child are first duplicated to this number or higher. The copies are then
 * moved to 0, 1, 2 and so on. This order ensures that no descriptor is overwritten while it is
 * still needed.
 */
const copiesFrom = 64
/** posix_spawn_file_actions_t has 80 bytes in glibc. */
const actionsBytes = 256

export interface Spawned {
  readonly path: string
  /** The command line that `ps` shows. The default is the path. */
  readonly title?: string
  /**
   * The descriptors to pass to the program, which receives them as descriptors 0, 1, 2 and so on.
   * At most 64 are allowed. The caller still owns them.
   */
  readonly descriptors: readonly number[]
}

/**
 * Starts the program and returns its PID after the exec has succeeded. Throws the kernel's error,
 * such as EACCES if execution is forbidden. The caller must reap the process with `waitForEnd`.
 */
export function spawnProgram({ path, title = path, descriptors }: Spawned): number {
  const { functions, copies } = { functions: libc(), copies: [] as number[] }
  const actions = Buffer.alloc(actionsBytes)
  functions.posix_spawn_file_actions_init(actions)
  try {
    for (const [index, fd] of descriptors.entries()) {
      const copy = copyOf(fd)
      copies.push(copy)
      functions.posix_spawn_file_actions_adddup2(actions, copy, index)
    }
    const [pid, file, name] = [Buffer.alloc(4), cString(path), cString(title)]
    const words = Buffer.alloc(16)
    words.writeBigUInt64LE(addressOf(name))
    const errno = functions.posix_spawn(pid, file, actions, null, words, words.subarray(8))
    if (errno !== 0) throw systemError(`start of ${path}`, errno)
    return pid.readInt32LE()
  } finally {
    functions.posix_spawn_file_actions_destroy(actions)
    for (const copy of copies) closeFd(copy)
  }
}

/** Blocks until a child process has exited. Use it only for programs that exit immediately. */
export function waitForEnd(pid: number): void {
  checked(`wait for process ${pid}`, libc().waitpid(pid, null, 0))
}

/** Creates a pipe whose descriptors are closed on exec. */
export function openPipe(): { readonly read: number; readonly write: number } {
  const ends = Buffer.alloc(8)
  checked('new pipe', libc().pipe2(ends, O_CLOEXEC))
  return { read: ends.readInt32LE(0), write: ends.readInt32LE(4) }
}

/**
 * Creates an in-memory file for an executable. Write the program to `path`, and close `fd` after
 * the program has started. The file disappears when the last process that runs the program exits.
 */
export function openProgramFile(name: string): { readonly path: string; readonly fd: number } {
  const { memfd_create: create } = libc()
  let fd = create(cString(name), MFD_CLOEXEC | MFD_EXEC)
  const failure = fd < 0 ? errno() : 0
  // With vm.memfd_noexec=2, a memfd cannot be executed, so the program is stored in a tmpfs
  // instead.
  if (failure === EACCES) {
    const directory = raise(openTmpfs())
    return { path: `/proc/self/fd/${directory}/${name}`, fd: directory }
  }
  // Kernels before Linux 6.3 do not know MFD_EXEC, and every memfd is executable there.
  if (failure === EINVAL) fd = create(cString(name), MFD_CLOEXEC)
  const file = raise(checked(`file in memory ${name}`, fd))
  return { path: `/proc/self/fd/${file}`, fd: file }
}

/**
 * Moves a descriptor to a number that is higher than all descriptor numbers that the child
 * inherits. The child's descriptors are assigned before the kernel opens the executable, so a
 * descriptor with a lower number could be overwritten.
 */
function raise(fd: number): number {
  try {
    return copyOf(fd)
  } finally {
    closeFd(fd)
  }
}

function copyOf(fd: number): number {
  const copy = libc().fcntl(fd, F_DUPFD_CLOEXEC, BigInt(copiesFrom))
  return checked(`copy of descriptor ${fd}`, copy)
}

/** Creates a pair of connected Unix sockets. `flags` may be SOCK_NONBLOCK. Throws `unavailable`. */
export function openSocketPair(flags = 0): { readonly own: number; readonly other: number } {
  const ends = Buffer.alloc(8)
  checked(
    'new socket pair',
    libc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | flags, 0, ends),
  )
  return { own: ends.readInt32LE(0), other: ends.readInt32LE(4) }
}

/**
 * Duplicates a descriptor of another process (since Linux 5.6). Throws with ESRCH if the process
 * has exited, with EPERM if the caller lacks CAP_SYS_PTRACE, and with ENOSYS on older kernels.
 */
export function takeDescriptorOf(process: { readonly pid: number; readonly fd: number }): number {
  const what = `descriptor ${process.fd} of process ${process.pid}`
  const { syscall } = libc()
  const pidFd = openPidFd(process.pid)
  try {
    return checked(
      what,
      Number(syscall(pidfdGetFd, BigInt(pidFd), BigInt(process.fd), 0n, 0n, 0n, 0n)),
    )
  } finally {
    closeFd(pidFd)
  }
}

/**
 * Opens a pidfd for a process (Linux 5.3). Throws with ESRCH if the process has exited, and with
 * ENOSYS on older kernels.
 */
export function openPidFd(pid: number): number {
  const fd = libc().syscall(pidfdOpen, BigInt(pid), 0n, 0n, 0n, 0n, 0n)
  return checked(`descriptor of process ${pid}`, Number(fd))
}
