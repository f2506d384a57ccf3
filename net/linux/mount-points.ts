// Lists the mount points that a process sees, from /proc/PID/mountinfo (proc(5)).

import { readFileSync } from 'node:fs'

/**
 * Returns the mount points. It decodes the octal escapes, such as \040, that the kernel uses for
 * white space and backslashes.
 */
export function mountPoints(
  pid: number | 'self',
  encoding: 'utf8' | 'latin1' = 'utf8',
): readonly string[] {
  const lines = readFileSync(`/proc/${pid}/mountinfo`, encoding).trim().split('\n')
  return lines.map((line) => {
    const [, , , , point = ''] = line.split(' ')
    return point.replace(/\\([0-7]{3})/g, (_, digits) => String.fromCharCode(parseInt(digits, 8)))
  })
}
