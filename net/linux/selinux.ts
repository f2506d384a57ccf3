// Queries whether SELinux is active and which security contexts its policy defines.

import { readTextIfAny, writeFileSync } from './kernel-files.ts'

/** Reports whether SELinux is in enforcing mode. Returns false if it is permissive or absent. */
export function isSelinuxEnforced(): boolean {
  return readTextIfAny('/sys/fs/selinux/enforce').startsWith('1')
}

/** Reports whether SELinux is enabled, in either enforcing or permissive mode. */
export function hasSelinux(): boolean {
  return readTextIfAny('/sys/fs/selinux/enforce') !== ''
}

/** Reports whether the loaded policy accepts the context, like security_check_context(3). */
export function isValidContext(context: string): boolean {
  try {
    writeFileSync('/sys/fs/selinux/context', `${context}\0`, { flag: 'r+' })
    return true
  } catch {
    return false
  }
}
