// Disables core dumps for the daemon, because its memory contains private keys. A limit on the core
// file size is not enough. The kernel ignores that limit when it pipes a dump to a program named in
// core_pattern (see core(5)). This file therefore uses PR_SET_DUMPABLE, which covers all threads.
//
// A child process can dump core again after it calls exec. However, it inherits the limit on the
// core file size, which the systemd unit sets to 0. This file removes that limit, so that
// containers dump core according to the host's core_pattern, as they do with Docker.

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
  // Ignore errors. If the process lacks the privilege to raise the limit, the limit stays
  // unchanged.
  prlimit(0, RLIMIT_CORE, limits, null)
}
