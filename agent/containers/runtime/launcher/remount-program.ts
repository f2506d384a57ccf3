// Replaces a bind mount in the mount namespace of a running process. Node cannot enter another
// mount namespace, because its threads share their root directory, so a generated program does it.
//
//   open_tree(source) --> setns --> umount2(target) --> move_mount(target) --> read-only again
//
// The old mount must be removed first, because the kernel does not mount over a deleted file.

import { MNT_DETACH } from '../../../../net/linux/constants.ts'
import { givenFd, runHelper } from './helper-program.ts'
import { AT_FDCWD } from './syscalls.ts'

export interface Remount {
  /** A descriptor of the mount namespace, which the caller must close. */
  readonly namespaceFd: number
  /** A path on the host. */
  readonly source: string
  /** The mount point in the namespace. */
  readonly target: string
  readonly isReadOnly: boolean
}

const OPEN_TREE_CLONE = 1
const MOVE_MOUNT_F_EMPTY_PATH = 4
const UMOUNT_NOFOLLOW = 8
/** MS_RDONLY | MS_REMOUNT | MS_BIND */
const readOnlyFlags = 1 | 32 | 4096

/** Mounts the source in place of the mount at the target. Needs Linux 5.2. Throws with the errno. */
export async function remount({ namespaceFd, source, target, isReadOnly }: Remount): Promise<void> {
  await runHelper({ fd: namespaceFd }, (program) => {
    const [mount, path] = [program.variable(), program.text(target)]
    program.callPath('open_tree', [AT_FDCWD, program.text(source), OPEN_TREE_CLONE], { to: mount })
    program.call('setns', [givenFd, 0])
    program.callPath('umount2', [path, MNT_DETACH | UMOUNT_NOFOLLOW])
    program.callPath('move_mount', [
      mount,
      program.text(''),
      AT_FDCWD,
      path,
      MOVE_MOUNT_F_EMPTY_PATH,
    ])
    if (isReadOnly) program.callPath('mount', [0, path, 0, readOnlyFlags, 0])
  })
}
