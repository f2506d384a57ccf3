// Runs a function inside another network namespace.
//
//   setns(there) -> act() -> setns(home)
//
// A namespace is a property of the thread, and the sockets and devices that `act` creates stay in
// that namespace. `act` must be synchronous, because the thread leaves the namespace as soon as
// `act` returns. Node creates its own sockets lazily, so they could be created after the thread has
// left. Create the descriptor in `act` instead, and then pass it to Node.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { checked, closeFd, cString, libc } from '../native/ffi.ts'
import { CLONE_NEWNET, O_CLOEXEC } from './constants.ts'

/**
 * Opens a network namespace by its path ("/run/netns/x", "/proc/PID/ns/net"). The descriptor keeps
 * the namespace alive until `closeNamespace` is called. Throws with ENOENT if the path does not
 * exist.
 */
export function openNamespace(path: string): number {
  return checked(`open of network namespace ${path}`, libc().open(cString(path), O_CLOEXEC, 0))
}

/** Opens the network namespace that this thread is in. */
export function openOwnNamespace(): number {
  return openNamespace('/proc/thread-self/ns/net')
}

export function closeNamespace(fd: number): void {
  closeFd(fd)
}

/**
 * Runs `act` in the network namespace and returns its result. The thread then returns to its own
 * namespace, even if `act` throws. If `act` returns a promise, this throws `invalid-argument`.
 * Without CAP_SYS_ADMIN, it throws with EPERM and does not run `act`.
 */
export function inNamespace<T>(fd: number, act: () => T): T {
  const what = `enter network namespace of descriptor ${fd}`
  return runElsewhere(() => checked(what, libc().setns(fd, CLONE_NEWNET)), act)
}

/**
 * Like `inNamespace`, but uses a new, empty namespace, which is useful for probing kernel features.
 * The namespace disappears afterwards, unless `act` has opened it with `openOwnNamespace`.
 */
export function inNewNamespace<T>(act: () => T): T {
  return runElsewhere(() => checked('new network namespace', libc().unshare(CLONE_NEWNET)), act)
}

function runElsewhere<T>(leave: () => void, act: () => T): T {
  const home = openOwnNamespace()
  try {
    leave()
    try {
      const result = act()
      if (result instanceof Promise) {
        throw new CodedError('invalid-argument', 'an async function cannot run in a namespace')
      }
      return result
    } finally {
      // If the thread could not switch back to its own network namespace, all of its later work
      // would happen in the wrong namespace.
      assert(libc().setns(home, CLONE_NEWNET) === 0, 'the thread is back in its own namespace')
    }
  } finally {
    closeFd(home)
  }
}
