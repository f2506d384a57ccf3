// Network namespaces: a door opened for the length of one function.
//
//   setns(there) -> act() -> setns(home)
//
// The namespace belongs to the thread, and what act makes (sockets, devices) stays in the namespace
// where it was made. So act must be synchronous: at the first `await` the thread would go on with
// other work in the wrong house. Node's own sockets are made later than asked for; make the
// descriptor here and hand it to Node.

import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { checked, closeFd, cString, libc } from '../native/ffi.ts'
import { CLONE_NEWNET, O_CLOEXEC } from './constants.ts'

/**
 * Opens a network namespace by its file ("/run/netns/x", "/proc/PID/ns/net"); the namespace lives
 * as long as the descriptor. Close it with closeNamespace. Throws with ENOENT where no file is.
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
 * Runs act in the network namespace and returns what it returns; the thread is back in its own
 * afterwards, also when act throws. act must not be async: a promise is refused (invalid-argument),
 * after it was made. Needs CAP_SYS_ADMIN: EPERM without, and act has not run then.
 */
export function inNamespace<T>(fd: number, act: () => T): T {
  const what = `enter network namespace of descriptor ${fd}`
  return away(() => checked(what, libc().setns(fd, CLONE_NEWNET)), act)
}

/**
 * Runs act in a network namespace that is new and empty, and gone afterwards unless act has opened
 * it (openOwnNamespace): a place to try what this kernel can do. Otherwise as inNamespace.
 */
export function inNewNamespace<T>(act: () => T): T {
  return away(() => checked('new network namespace', libc().unshare(CLONE_NEWNET)), act)
}

function away<T>(leave: () => void, act: () => T): T {
  const home = openOwnNamespace()
  try {
    leave()
    try {
      const result = act()
      if (result instanceof Promise) {
        throw new CodedError('invalid-argument', 'a namespace is no place for an async function')
      }
      return result
    } finally {
      // A thread that cannot come home would do all its later work in the wrong place.
      assert(libc().setns(home, CLONE_NEWNET) === 0, 'the thread is back in its own namespace')
    }
  } finally {
    closeFd(home)
  }
}
