// Reads the boot ID, which changes each time the machine starts.

import { readTextIfAny } from '../../net/linux/kernel-files.ts'

/** Returns the kernel's boot ID (see random(4)), or '' if it cannot be read. */
export function bootId(): string {
  return readTextIfAny('/proc/sys/kernel/random/boot_id').trim()
}
