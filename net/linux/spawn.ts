// Programs started by posix_spawn(3): without a copy of this process, which costs Node's own spawn
// 3 ms at 70 MB and 30 ms at 500 MB, and without a watcher. For small programs of our own that know
// what to do with the descriptors they get.

import { addressOf, checked, closeFd, cString, errno, libc, systemError } from '../native/ffi.ts'
import { AF_UNIX, EACCES, EINVAL, O_CLOEXEC, SOCK_CLOEXEC, SOCK_STREAM } from './constants.ts'
import { openTmpfs } from './mount.ts'

const MFD_CLOEXEC = 1
/** It may be run, also where vm.memfd_noexec says otherwise for those who do not ask. */
const MFD_EXEC = 16
const F_DUPFD_CLOEXEC = 1030
/** The same numbers on all processors. */
const pidfdOpen = 434n
const pidfdGetFd = 438n
/** Copies are made above those that the program gets, so that none is overwritten too early. */
const copiesFrom = 64
/** posix_spawn_file_actions_t has 80 bytes in glibc. */
const actionsBytes = 256

export interface Spawned {
  readonly path: string
  /** What the program finds as descriptors 0, 1, 2, ...: at most 64. Still the caller's. */
  readonly descriptors: readonly number[]
}

/**
 * Starts the program and returns its pid; it has begun by then. Throws the kernel's error (EACCES
 * where nothing may run). Who starts one waits for it: waitForEnd.
 */
export function spawnProgram({ path, descriptors }: Spawned): number {
  const { functions, copies } = { functions: libc(), copies: [] as number[] }
  const actions = Buffer.alloc(actionsBytes)
  functions.posix_spawn_file_actions_init(actions)
  try {
    for (const [index, fd] of descriptors.entries()) {
      const copy = copyOf(fd)
      copies.push(copy)
      functions.posix_spawn_file_actions_adddup2(actions, copy, index)
    }
    const [pid, name] = [Buffer.alloc(4), cString(path)]
    const words = Buffer.alloc(16)
    words.writeBigUInt64LE(addressOf(name))
    const errno = functions.posix_spawn(pid, name, actions, null, words, words.subarray(8))
    if (errno !== 0) throw systemError(`start of ${path}`, errno)
    return pid.readInt32LE()
  } finally {
    functions.posix_spawn_file_actions_destroy(actions)
    for (const copy of copies) closeFd(copy)
  }
}

/** Blocks until a program that was started here has ended: for those that end at once. */
export function waitForEnd(pid: number): void {
  checked(`wait for process ${pid}`, libc().waitpid(pid, null, 0))
}

/** Ends of a pipe, closed when another program is started. */
export function openPipe(): { readonly read: number; readonly write: number } {
  const ends = Buffer.alloc(8)
  checked('new pipe', libc().pipe2(ends, O_CLOEXEC))
  return { read: ends.readInt32LE(0), write: ends.readInt32LE(4) }
}

/**
 * Where a program can be written that is in memory only, and what to close once it has begun: it is gone then when nobody
 * runs it any more.
 */
export function openProgramFile(name: string): { readonly path: string; readonly fd: number } {
  const { memfd_create: create } = libc()
  let fd = create(cString(name), MFD_CLOEXEC | MFD_EXEC)
  const failure = fd < 0 ? errno() : 0
  // With vm.memfd_noexec=2 programs come from file systems only.
  if (failure === EACCES) {
    const directory = raise(openTmpfs())
    return { path: `/proc/self/fd/${directory}/${name}`, fd: directory }
  }
  // Before Linux 6.3 there is no such flag, and all may be run.
  if (failure === EINVAL) fd = create(cString(name), MFD_CLOEXEC)
  const file = raise(checked(`file in memory ${name}`, fd))
  return { path: `/proc/self/fd/${file}`, fd: file }
}

/** Moves it above those that a program gets: these come first, and then the kernel looks for the program. */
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

/** Makes a named pipe. Throws with EEXIST where something is. */
export function makeFifo(path: string): void {
  checked(`new fifo ${path}`, libc().mkfifo(cString(path), 0o600))
}

/** Two sockets that are joined: a pipe for both directions. `flags`: SOCK_NONBLOCK. Throws unavailable. */
export function openSocketPair(flags = 0): { readonly own: number; readonly other: number } {
  const ends = Buffer.alloc(8)
  checked(
    'new socket pair',
    libc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | flags, 0, ends),
  )
  return { own: ends.readInt32LE(0), other: ends.readInt32LE(4) }
}

/**
 * A copy of another process's descriptor (Linux 5.6). Throws with ESRCH for a process that is gone,
 * EPERM without CAP_SYS_PTRACE, ENOSYS.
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

/** A descriptor that stands for the process (Linux 5.3). Throws with ESRCH for one that is gone, ENOSYS. */
export function openPidFd(pid: number): number {
  const fd = libc().syscall(pidfdOpen, BigInt(pid), 0n, 0n, 0n, 0n, 0n)
  return checked(`descriptor of process ${pid}`, Number(fd))
}
