// Decides where a container may have mounts. A mount in /proc could forge the kernel's information
// that a runtime relies on, so the rules are those of runc's `checkProcMount`.

import type { Mount } from '../object/service.ts'
import { cleanPath, isWithin } from '../object/volume/task-storage.ts'

/**
 * The files of /proc that a mount may replace. No path here contains a link. runc also lists
 * /proc/net/dev, but rejects it after resolving the link /proc/net.
 */
export const replaceableProcFiles: readonly string[] = [
  '/proc/cpuinfo',
  '/proc/diskstats',
  '/proc/loadavg',
  '/proc/meminfo',
  '/proc/slabinfo',
  '/proc/stat',
  '/proc/swaps',
  '/proc/uptime',
  '/proc/sys/crypto/fips_enabled',
  '/proc/sys/kernel/ns_last_pid',
]

export type MountTarget = Pick<Mount, 'type' | 'target'>

/** No runtime accepts `root` or `inside-proc`, and only Docker accepts `whole-proc`. */
export type TargetKind = 'ordinary' | 'proc-file' | 'whole-proc' | 'inside-proc' | 'root'

export function kindOfTarget({ type, target }: MountTarget): TargetKind {
  const path = cleanPath(target)
  if (path === '/') return 'root'
  if (!isWithin(path, '/proc')) return 'ordinary'
  if (type === 'tmpfs') return 'inside-proc'
  if (path === '/proc') return 'whole-proc'
  return replaceableProcFiles.includes(path) ? 'proc-file' : 'inside-proc'
}
