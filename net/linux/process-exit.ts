// Detects the exit of a process that is not a child of the agent, without polling. The kernel makes
// the process's pidfd readable when the process exits (pidfd_open(2)).

import { closeFd } from '../native/ffi.ts'
import { EPOLLIN } from './sockets/epoll.ts'
import { Poller } from './sockets/poller.ts'
import { openPidFd } from './spawn.ts'

let poller: Poller | undefined

/**
 * Calls `onEnd` once when the process exits. Returns a function that stops watching, or undefined
 * if the kernel cannot watch more descriptors. Throws the errors of `openPidFd`.
 */
export function watchProcessExit(pid: number, onEnd: () => void): (() => void) | undefined {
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
