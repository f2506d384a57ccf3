// SELinux, as far as others ask for it: whether it holds here, and which contexts it knows.

import { writeFileSync } from 'node:fs'
import { readTextIfAny } from './text-file.ts'

/** True where it refuses what its policy does not allow; false where it only notes that, and without it. */
export function isSelinuxEnforced(): boolean {
  return readTextIfAny('/sys/fs/selinux/enforce').startsWith('1')
}

/** Enforced or permissive. */
export function hasSelinux(): boolean {
  return readTextIfAny('/sys/fs/selinux/enforce') !== ''
}

/** Whether the loaded policy has that context, as security_check_context(3) asks it. */
export function isValidContext(context: string): boolean {
  try {
    writeFileSync('/sys/fs/selinux/context', `${context}\0`, { flag: 'r+' })
    return true
  } catch {
    return false
  }
}
