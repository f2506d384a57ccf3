// Manages a private tmpfs for data that must never be written to disk. Like containers, the tmpfs
// survives a restart of the agent, but not a reboot.

import { dirname, join } from 'node:path'
import {
  existsSync,
  mkdirSync,
  readdirSync,
  rmdirSync,
  rmSync,
  statfsSync,
  statSync,
} from '../../net/linux/kernel-files.ts'
import { mountTmpfs, unmount } from '../../net/linux/mount.ts'

/** The f_type that statfs(2) reports for tmpfs. */
const tmpfsType = 0x01021994

/**
 * Mounts a root-only tmpfs on the directory unless one is mounted already. Throws if mounting
 * fails.
 */
export function mountMemory(directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  if (!isMemory(directory)) mountTmpfs(directory)
}

/** Reports whether the directory is the mount point of a tmpfs, rather than merely inside one. */
export function isMemory(directory: string): boolean {
  if (!existsSync(directory)) return false
  const isOwn = statSync(directory).dev !== statSync(dirname(directory)).dev
  return isOwn && statfsSync(directory).type === tmpfsType
}

/** Removes the tmpfs and its contents. Does nothing if no tmpfs is mounted on the directory. */
export function eraseMemory(directory: string): void {
  if (!isMemory(directory)) return
  for (const name of readdirSync(directory))
    rmSync(join(directory, name), { recursive: true, force: true })
  unmount(directory)
  rmdirSync(directory)
  try {
    rmdirSync(dirname(directory))
  } catch {
    // Ignore the error. The parent directory cannot be removed while it contains another agent's
    // tmpfs.
  }
}
