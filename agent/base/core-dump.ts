// Disables core dumps for the daemon, because its memory contains keys. PR_SET_DUMPABLE, which
// covers all threads, is needed because a resource limit does not stop the kernel from piping
// memory to a program named in core_pattern (see core(5)).
//
// Child processes become dumpable again at exec, but they inherit the limit, which the systemd unit
// sets to 0. The limit is therefore lifted here. As with Docker, containers then dump core
// according to the host's core_pattern.

import { PR_SET_DUMPABLE } from '../../net/linux/constants.ts'
import { checked, libc } from '../../net/native/ffi.ts'

const RLIMIT_CORE = 4
const unlimited = 2n ** 64n - 1n

/** Prevents this process from dumping core. Its child processes can still dump core. */
export function forbidCoreDumps(): void {
  const { prctl, prlimit } = libc()
  checked('prctl PR_SET_DUMPABLE', prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n))
  // A struct rlimit64 holds the soft limit and then the hard limit.
  const limits = Buffer.alloc(16)
  checked('reading the core dump limit', prlimit(0, RLIMIT_CORE, null, limits))
  if (limits.readBigUInt64LE(8) === unlimited) return
  limits.fill(0xff)
  // Ignore errors. Without the privilege to raise the limit, it stays unchanged.
  prlimit(0, RLIMIT_CORE, limits, null)
}
