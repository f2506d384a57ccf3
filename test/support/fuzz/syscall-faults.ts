// Makes system calls of a running process fail, each with an errno that its man page documents.
// strace attaches to the process and injects the errors.
//
// Three kinds of failure are left out. Some abort any libuv program (a failed eventfd read, and
// epoll_ctl if io_uring is disabled). Disk failures under a manager's log are covered by the tests
// of agent/storage. If setns cannot return to the agent's own namespace, the agent exits on purpose.

import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { below, type Random } from '../../../core/base/random.ts'
import { waitFor } from '../wait.ts'
import { pick } from './corrupt.ts'

const noRoom = ['EMFILE', 'ENFILE', 'ENOMEM'] as const
const noWay = ['ENETUNREACH', 'EHOSTUNREACH', 'EPERM', 'ENOBUFS'] as const

/** Maps each system call to errnos from its man page in section 2. */
export const syscallErrors: Readonly<Record<string, readonly string[]>> = {
  accept4: [...noRoom, 'ENOBUFS', 'ECONNABORTED', 'EPERM', 'ENETDOWN', 'EPROTO', 'EHOSTUNREACH'],
  access: ['EACCES', 'EIO', 'ELOOP'],
  bind: ['EADDRINUSE', 'EACCES', 'EADDRNOTAVAIL'],
  chmod: ['EROFS', 'EIO', 'EPERM'],
  clone: ['EAGAIN', 'ENOMEM'],
  connect: [...noWay, 'ECONNREFUSED', 'EAGAIN', 'EACCES', 'EADDRNOTAVAIL', 'ETIMEDOUT'],
  flock: ['ENOLCK'],
  getdents64: ['ENOENT', 'EIO'],
  getsockname: ['ENOBUFS'],
  inotify_add_watch: ['ENOSPC', 'ENOMEM'],
  ioctl: ['EIO', 'ENOTTY'],
  kill: ['EPERM', 'ESRCH'],
  listen: ['EADDRINUSE'],
  memfd_create: noRoom,
  mkdir: ['ENOSPC', 'EROFS', 'EDQUOT', 'EACCES'],
  newfstatat: ['EACCES', 'EIO', 'ENOMEM'],
  openat: [...noRoom, 'ENOSPC', 'EACCES', 'EIO', 'EROFS', 'ENOENT', 'ELOOP'],
  pidfd_getfd: ['EPERM', 'EMFILE'],
  pidfd_open: [...noRoom, 'ESRCH'],
  pipe2: ['EMFILE', 'ENFILE'],
  pread64: ['EIO'],
  readlink: ['EIO', 'ENOENT'],
  recvfrom: ['ECONNREFUSED', 'ENOMEM', 'ECONNRESET'],
  // On a netlink socket, glibc takes ECONNREFUSED for a reused descriptor and aborts the process.
  recvmsg: ['ENOMEM', 'ECONNRESET'],
  rename: ['ENOSPC', 'EROFS', 'EIO', 'EXDEV'],
  rmdir: ['EBUSY', 'EIO', 'ENOTEMPTY'],
  sendmsg: [...noWay, 'ECONNREFUSED', 'EMSGSIZE', 'EPIPE'],
  sendto: [...noWay, 'ECONNREFUSED', 'EMSGSIZE', 'EPIPE'],
  setsockopt: ['ENOPROTOOPT', 'ENOBUFS', 'EINVAL'],
  shutdown: ['ENOTCONN'],
  socket: [...noRoom, 'ENOBUFS', 'EACCES', 'EAFNOSUPPORT'],
  socketpair: ['EMFILE'],
  statfs: ['EIO'],
  statx: ['EACCES', 'EIO', 'ENOMEM'],
  umount2: ['EBUSY', 'EINVAL'],
  unlink: ['EIO', 'EROFS', 'EBUSY'],
  writev: ['EPIPE', 'ECONNRESET', 'ENOBUFS'],
}

/**
 * Returns a random strace injection such as "openat:error=EMFILE:when=3..5". strace counts the
 * calls of each thread from the moment it attaches.
 */
export function drawSyscallFault(random: Random): string {
  const call = pick(random, Object.keys(syscallErrors))
  const errno = pick(random, syscallErrors[call] ?? [])
  const first = 1 + below(random, pick(random, [2, 10, 40]))
  return `${call}:error=${errno}:when=${first}..${first + below(random, 4)}`
}

/** Injects the failures while `work` runs, and returns the number of calls that failed. */
export async function withSyscallFaults(
  pid: number,
  wrong: string,
  options: { readonly tracePath: string; readonly work: () => Promise<unknown> },
): Promise<number> {
  const [call] = wrong.split(':')
  // The question mark lets strace ignore a system call that this architecture does not have.
  const strace = spawn('strace', [
    ...['--follow-forks', '--output', options.tracePath, '--attach', String(pid)],
    ...['--signal=none', `--trace=?${call}`, `--inject=?${wrong}`],
  ])
  let said = ''
  strace.stderr.on('data', (bytes) => {
    said += bytes
  })
  try {
    const what = {
      what: 'strace on the agent',
      timeoutMs: 20_000,
      everyMs: 5,
      describe: () => said,
    }
    await waitFor(what, () => said.includes('attached'))
    await options.work()
  } finally {
    await end(strace)
  }
  return readFileSync(options.tracePath, 'utf8').match(/INJECTED/g)?.length ?? 0
}

/** Detaches strace. The traced process keeps running. */
function end(strace: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    if (strace.exitCode !== null || strace.signalCode !== null) return resolve()
    // strace detaches from one process at a time, and deadlocks if that process is waiting for a
    // child of vfork that strace still holds. The kernel releases both when strace is killed.
    const timer = setTimeout(() => strace.kill('SIGKILL'), 5_000)
    strace.once('exit', () => resolve(clearTimeout(timer)))
    strace.kill('SIGINT')
  })
}
