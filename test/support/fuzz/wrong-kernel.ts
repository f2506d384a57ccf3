// The kernel's wrong answers: system calls of a running process that fail, each with an errno that its
// manual page has for it. strace sits on the process and answers in the kernel's place.
//
// Not here: what ends any program of libuv's (a read of an eventfd that fails, and where io_uring is switched
// off, epoll_ctl), and the log of a manager, whose disk may not fail (agent/storage has its own tests).

import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { below, type Random } from '../../../core/base/random.ts'
import { waitFor } from '../wait.ts'
import { pick } from './spoil.ts'

const noRoom = ['EMFILE', 'ENFILE', 'ENOMEM'] as const
const noWay = ['ENETUNREACH', 'EHOSTUNREACH', 'EPERM', 'ENOBUFS'] as const

/** System call -> errnos of its page in section 2 of the manual. */
export const wrongAnswers: Readonly<Record<string, readonly string[]>> = {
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
  recvmsg: ['ECONNREFUSED', 'ENOMEM', 'ECONNRESET'],
  rename: ['ENOSPC', 'EROFS', 'EIO', 'EXDEV'],
  rmdir: ['EBUSY', 'EIO', 'ENOTEMPTY'],
  sendmsg: [...noWay, 'ECONNREFUSED', 'EMSGSIZE', 'EPIPE'],
  sendto: [...noWay, 'ECONNREFUSED', 'EMSGSIZE', 'EPIPE'],
  setns: ['EPERM', 'ENOMEM'],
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

/** Which calls fail: "openat:error=EMFILE:when=3..5", counted from when it begins, for each thread. */
export function drawWrong(random: Random): string {
  const call = pick(random, Object.keys(wrongAnswers))
  const errno = pick(random, wrongAnswers[call] ?? [])
  const first = 1 + below(random, pick(random, [2, 10, 40]))
  return `${call}:error=${errno}:when=${first}..${first + below(random, 4)}`
}

/** Makes them fail while the work is done; returns how many did. */
export async function withWrongKernel(
  pid: number,
  wrong: string,
  options: { readonly tracePath: string; readonly work: () => Promise<unknown> },
): Promise<number> {
  const [call] = wrong.split(':')
  // With a question mark, for not every processor has all of them.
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

/** It lets go of the process, which goes on. */
function end(strace: ChildProcess): Promise<void> {
  return new Promise((resolve) => {
    if (strace.exitCode !== null || strace.signalCode !== null) return resolve()
    strace.once('exit', () => resolve())
    strace.kill('SIGINT')
  })
}
