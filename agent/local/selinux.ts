// SELinux: where it is enforced, systemd starts programs of some labels only, and a file in a home folder has none of
// them, also after it was moved. A new file has the label of its folder, so a copy in the right one will do.
//
// Source: init_t in the reference policy: domain transitions by bin_t and usr_t.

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

/** Where an administrator's own programs are; new files there are bin_t. */
const ownPlace = '/usr/local/bin/agent'
const pieceBytes = 1024 * 1024

export interface SelinuxHost {
  readonly isEnforcing: () => boolean
  /** "system_u:object_r:bin_t:s0"; undefined where a file has none. */
  readonly labelOf: (path: string) => string | undefined
  readonly place: string
}

const thisHost: SelinuxHost = {
  isEnforcing: isSelinuxEnforced,
  labelOf: (path) => readAttribute(path, 'security.selinux'),
  place: ownPlace,
}

/**
 * The program as systemd may start it: itself, or a copy that is made now. Throws conflict where the copy's place is
 * taken by another program.
 */
export function startableProgram(program: string, host = thisHost): string {
  const { isEnforcing, labelOf, place } = host
  const mayStart = (path: string): boolean => /:(bin|usr|\w+_exec)_t(:|$)/.test(labelOf(path) ?? '')
  if (!isEnforcing() || mayStart(program)) return program
  if (existsSync(place) && !isSameText(place, program)) {
    const text = `SELinux lets systemd start no program in ${dirname(program)}, and ${place} is another one: run "cp ${program} ${place}", then "${place} init" or "${place} join"`
    throw new CodedError('conflict', text)
  }
  if (existsSync(place) && mayStart(place)) return place
  const fresh = `${place}.new`
  copyFileSync(program, fresh)
  chmodSync(fresh, 0o755)
  renameSync(fresh, place)
  return place
}

/** Compares piece by piece: it is over 100 MB. */
function isSameText(left: string, right: string): boolean {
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
