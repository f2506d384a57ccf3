// Memory folder: a tmpfs of our own, for what must not be on any disk. It outlives the agent, as containers
// do, and is gone with the power.

import {
  existsSync,
  mkdirSync,
  readdirSync,
  rmdirSync,
  rmSync,
  statfsSync,
  statSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { mountTmpfs, unmount } from '../../net/linux/mount.ts'

/** f_type of statfs(2). */
const tmpfsType = 0x01021994

/** Makes the folder one, root's alone. Fine when it is. Throws where no tmpfs can be mounted. */
export function mountMemory(directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  if (!isMemory(directory)) mountTmpfs(directory)
}

/** True if the folder is a tmpfs of its own, not merely a folder in one. */
export function isMemory(directory: string): boolean {
  if (!existsSync(directory)) return false
  const isOwn = statSync(directory).dev !== statSync(dirname(directory)).dev
  return isOwn && statfsSync(directory).type === tmpfsType
}

/** Removes all that is there, and the tmpfs. Fine where there is none. */
export function eraseMemory(directory: string): void {
  if (!isMemory(directory)) return
  for (const name of readdirSync(directory))
    rmSync(join(directory, name), { recursive: true, force: true })
  unmount(directory)
  rmdirSync(directory)
  try {
    rmdirSync(dirname(directory))
  } catch {
    // Another agent may have its own beside it.
  }
}
