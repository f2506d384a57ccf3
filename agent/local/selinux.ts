// Makes the executable startable by systemd when SELinux is enforcing. systemd may start only
// programs with certain labels. A file from a home directory lacks such a label, even after it has
// been moved. A new file inherits the label of its directory, so a copy in the right directory
// solves the problem.
//
// See the domain transitions of init_t through bin_t and usr_t in the SELinux reference policy.

import {
  chmodSync,
  closeSync,
  copyFileSync,
  existsSync,
  openSync,
  readSync,
  renameSync,
  statSync,
} from 'node:fs'
import { dirname } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { readAttribute } from '../../net/linux/file.ts'
import { isSelinuxEnforced } from '../../net/linux/selinux.ts'

/** The destination of the copy. New files in /usr/local/bin get the label bin_t. */
const ownPlace = '/usr/local/bin/agent'
const pieceBytes = 1024 * 1024

export interface SelinuxHost {
  readonly isEnforcing: () => boolean
  /**
   * Returns the SELinux label of a file, such as "system_u:object_r:bin_t:s0", or undefined if it
   * has no label.
   */
  readonly labelOf: (path: string) => string | undefined
  readonly place: string
}

const thisHost: SelinuxHost = {
  isEnforcing: isSelinuxEnforced,
  labelOf: (path) => readAttribute(path, 'security.selinux'),
  place: ownPlace,
}

/**
 * Returns a path from which systemd may start the program. If necessary, the program is copied to
 * that path. Throws `conflict` if a different program already exists there.
 */
export function startableProgram(program: string, host = thisHost): string {
  const { isEnforcing, labelOf, place } = host
  const mayStart = (path: string): boolean => /:(bin|usr|\w+_exec)_t(:|$)/.test(labelOf(path) ?? '')
  if (!isEnforcing() || mayStart(program)) return program
  if (existsSync(place) && !hasSameContent(place, program)) {
    const text = `SELinux does not let systemd start programs in ${dirname(program)}, and ${place} is a different program: run "cp ${program} ${place}", then "${place} init" or "${place} join"`
    throw new CodedError('conflict', text)
  }
  if (existsSync(place) && mayStart(place)) return place
  const fresh = `${place}.new`
  copyFileSync(program, fresh)
  chmodSync(fresh, 0o755)
  renameSync(fresh, place)
  return place
}

/** Compares two files in chunks, because the executable is larger than 100 MB. */
function hasSameContent(left: string, right: string): boolean {
  if (statSync(left).size !== statSync(right).size) return false
  const files = [openSync(left, 'r'), openSync(right, 'r')]
  try {
    for (;;) {
      const [one, other] = files.map((fd) => {
        const piece = Buffer.alloc(pieceBytes)
        return piece.subarray(0, readSync(fd, piece))
      })
      if (one === undefined || other === undefined || !one.equals(other)) return false
      if (one.length === 0) return true
    }
  } finally {
    for (const fd of files) closeSync(fd)
  }
}
