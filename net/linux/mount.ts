// Mounts: a file system in memory, made and taken away by mount(2) itself, without a program; and cgroups.

import { existsSync } from 'node:fs'
import { addressOf, checked, closeFd, cString, hasErrno, libc } from '../native/ffi.ts'
import { MNT_DETACH, MS_NOSUID } from './constants.ts'

const MS_NODEV = 4
const MS_NOEXEC = 8

/** System calls that libc has no function for; the same numbers on all processors. */
const [fsopen, fsconfig, fsmount] = [430n, 431n, 432n]
const FSOPEN_CLOEXEC = 1n
const FSMOUNT_CLOEXEC = 1n
const FSCONFIG_CMD_CREATE = 6n
const MOUNT_ATTR_NOSUID_NODEV = 6n

/** What SELinux lets all containers read, as Docker labels secrets: those of an engine with --selinux-enabled. */
const containerLabel = 'context="system_u:object_r:container_file_t:s0"'

/**
 * Mounts a tmpfs on the folder, which has to exist; it may hold nothing that runs, no device, and,
 * where the kernel can promise it (Linux 6.4), is never written to swap. Only root may enter.
 * Throws with the errno (EPERM without CAP_SYS_ADMIN); the folder is then as it was.
 */
export function mountTmpfs(directory: string): void {
  const labels = existsSync('/sys/fs/selinux/enforce') ? [`,${containerLabel}`, ''] : ['']
  // An older kernel does not know the first option, and a policy without containers not their label.
  const choices = labels.flatMap((label) => [`mode=0700,noswap${label}`, `mode=0700${label}`])
  for (const [index, options] of choices.entries()) {
    try {
      mount(directory, 'tmpfs', options)
      return
    } catch (error) {
      if (!hasErrno(error, 'EINVAL') || index === choices.length - 1) throw error
    }
  }
}

/** Mounts the cgroups of version 2 on the folder, as systemd does. Throws with the errno. */
export function mountCgroups(directory: string): void {
  mount(directory, 'cgroup2')
}

function mount(directory: string, type: 'tmpfs' | 'cgroup2', options = ''): void {
  const flags = BigInt(MS_NOSUID | MS_NODEV | MS_NOEXEC)
  const name = cString(type)
  checked(
    `mount of a ${type} on ${directory}`,
    libc().mount(name, cString(directory), name, flags, cString(options)),
  )
}

/**
 * A new tmpfs that is mounted nowhere: its root folder, open. It is gone when nobody has anything of it open. Programs
 * may run from it. Linux 5.2; throws with the errno.
 */
export function openTmpfs(): number {
  const call = (what: string, number: bigint, ...given: readonly bigint[]): number => {
    const [one = 0n, two = 0n, three = 0n, four = 0n, five = 0n] = given
    return checked(what, Number(libc().syscall(number, one, two, three, four, five, 0n)))
  }
  const kind = cString('tmpfs')
  const plan = call('new tmpfs', fsopen, addressOf(kind), FSOPEN_CLOEXEC)
  try {
    call('new tmpfs', fsconfig, BigInt(plan), FSCONFIG_CMD_CREATE)
    return call('new tmpfs', fsmount, BigInt(plan), FSMOUNT_CLOEXEC, MOUNT_ATTR_NOSUID_NODEV)
  } finally {
    closeFd(plan)
  }
}

/** Takes away what is mounted on the folder. Throws internal with the errno (EINVAL: nothing is). */
export function unmount(directory: string): void {
  checked(`unmount of ${directory}`, libc().umount2(cString(directory), MNT_DETACH))
}
