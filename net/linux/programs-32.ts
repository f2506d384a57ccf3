// Checks whether this 64-bit machine can run 32-bit programs.

import { libc } from '../native/ffi.ts'
import { readTextIfAny } from './kernel-files.ts'

const PER_LINUX32 = 8n

export function canRun32BitPrograms(): boolean {
  if (process.arch === 'x64') {
    // This file exists only in a kernel with CONFIG_IA32_EMULATION.
    const isBuiltIn = readTextIfAny('/proc/sys/abi/vsyscall32') !== ''
    return isBuiltIn && !/\bia32_emulation=([0nf]|off)/i.test(readTextIfAny('/proc/cmdline'))
  }
  // Many ARM servers have no 32-bit mode, and their kernel refuses this personality. lscpu(1) uses the
  // same test. The change affects only the calling thread.
  const before = libc().personality(PER_LINUX32)
  if (before >= 0) libc().personality(BigInt(before))
  return before >= 0
}
