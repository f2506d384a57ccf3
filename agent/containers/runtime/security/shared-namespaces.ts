// Adapts a launch plan to the namespaces that a container shares with the host or with another
// container. As in Docker, the files that belong to a namespace are shared together with it.

import { basename, dirname, join } from 'node:path'
import { defined } from '../../../../core/base/defined.ts'
import type { ResolvedConfig } from '../container.ts'
import type { LaunchPlan } from '../launcher/launch.ts'
import type { MountPlan } from '../launcher/mount-program.ts'

const networkFiles = ['hosts', 'hostname', 'resolv.conf']

/** POSIX shared memory consists of files, so an IPC namespace does not include it. */
const hostShm: MountPlan = {
  type: 'bind',
  source: '/dev/shm',
  target: '/dev/shm',
  isFile: false,
  isReadOnly: false,
  isRecursive: true,
}

/** `ownerDirectory` is the directory of the container whose network the container joins. */
export function withSharedNamespaces(
  plan: LaunchPlan,
  {
    config: { namespaces },
    ownerDirectory,
  }: { readonly config: ResolvedConfig; readonly ownerDirectory: string | undefined },
): LaunchPlan {
  const { root } = plan
  // The owner's files are mounted instead of copied, because a VPN client rewrites resolv.conf.
  const shared = root.mounts.map((mount) => {
    const name = basename(mount.source)
    const isShared = dirname(mount.source) === root.directory && networkFiles.includes(name)
    return isShared && ownerDirectory ? { ...mount, source: join(ownerDirectory, name) } : mount
  })
  const mounts = namespaces?.ipc === 'host' ? [hostShm, ...shared] : shared
  return { ...plan, root: { ...root, mounts }, ...defined({ namespaces }) }
}
