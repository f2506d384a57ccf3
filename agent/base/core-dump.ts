// Core dumps: a process whose memory holds keys leaves none, however it ends. The process sets that itself
// (PR_SET_DUMPABLE, for all of its threads), since a limit alone does not keep the kernel from handing its
// memory to a program that is named in core_pattern (core(5)).
//
// What it starts is dumpable again as soon as it is another program. Only the limit would be handed on, and
// the unit sets that to 0 for good: so there is none for those who come after us, as under Docker's daemon.
// Containers leave core dumps as the host's core_pattern has it.

import { PR_SET_DUMPABLE } from '../../net/linux/constants.ts'
import { checked, libc } from '../../net/native/ffi.ts'

const RLIMIT_CORE = 4
const unlimited = 2n ** 64n - 1n

/** From here on this process leaves no core dump. Programs that it starts may. */
export function forbidCoreDumps(): void {
  const { prctl, prlimit } = libc()
  checked('prctl PR_SET_DUMPABLE', prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n))
  // struct rlimit64: soft, hard.
  const limits = Buffer.alloc(16)
  checked('limit of core dumps', prlimit(0, RLIMIT_CORE, null, limits))
  if (limits.readBigUInt64LE(8) === unlimited) return
  limits.fill(0xff)
  // Without the right to raise it, it stays as low as it is.
  prlimit(0, RLIMIT_CORE, limits, null)
}
