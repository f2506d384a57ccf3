// The end of a process that is not our child, told by the kernel: its pidfd becomes readable (pidfd_open(2)).
// While the process lives nothing wakes anybody.

import { closeFd } from '../native/ffi.ts'
import { EPOLLIN } from './sockets/epoll.ts'
import { Poller } from './sockets/poller.ts'
import { openPidFd } from './spawn.ts'

let poller: Poller | undefined

/**
 * Calls back once when the process has ended; returns how to stop, or undefined where the kernel can watch no more.
 * Throws what `openPidFd` does.
 */
export function watchProcessEnd(pid: number, onEnd: () => void): (() => void) | undefined {
  poller ??= new Poller()
  const own = poller
  const fd = openPidFd(pid)
  let isOpen = true
  const stop = (): void => {
    if (!isOpen) return
    isOpen = false
    own.remove(fd)
    closeFd(fd)
  }
  const onReady = (): void => {
    stop()
    setImmediate(onEnd)
  }
  if (own.add(fd, EPOLLIN, { onReady })) return stop
  closeFd(fd)
  return undefined
}
