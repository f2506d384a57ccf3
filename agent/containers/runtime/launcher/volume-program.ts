// Mounts and unmounts the file systems of volumes. These system calls block for minutes if a server
// does not respond, so the agent does not make them itself. A small generated program makes them,
// and the agent can kill that program.

import {
  CLONE_NEWNS,
  MNT_DETACH,
  MS_BIND,
  MS_REC,
  O_PATH,
} from '../../../../net/linux/constants.ts'
import { isBind, type MountRequest } from '../drivers/volume-options.ts'
import { runHelper } from './helper-program.ts'
import { isolateMounts, openHost } from './host-program.ts'

const MS_REMOUNT = 32
const MS_SLAVE = 1 << 19
const statfsBytes = 120

export interface VolumeMountPlan {
  readonly request: MountRequest
  readonly path: string
  /** If true, the mount is made in a private namespace, where it disappears immediately. */
  readonly isTrial: boolean
}

/** Mounts a file system. Like the other functions here, it throws with the call's errno. */
export async function mountVolume(plan: VolumeMountPlan, signal: AbortSignal): Promise<void> {
  const { request, path, isTrial } = plan
  const { type, device, flags, data } = request
  await runHelper({ what: 'mount', signal }, (program) => {
    if (isTrial) {
      program.call('unshare', [CLONE_NEWNS])
      isolateMounts(program)
    }
    const at = program.text(path)
    const values = [program.text(device), at, program.text(type), flags, program.text(data.join())]
    program.callPath('mount', values)
    if (!isBind(request)) return
    // Without this, unmounting a recursive bind mount would also unmount the host's file systems
    // below the source.
    program.callPath('mount', [0, at, 0, MS_REC | MS_SLAVE, 0])
    // The kernel ignores flags such as `ro` when it creates a bind mount.
    const hasFlags = (flags & ~(MS_BIND | MS_REC)) !== 0
    if (hasFlags) program.callPath('mount', [0, at, 0, (flags & ~MS_REC) | MS_REMOUNT, 0])
  })
}

/** Detaches all mounts at the path. Processes that still use them are not disturbed. */
export async function unmountVolume(path: string, signal: AbortSignal): Promise<void> {
  await runHelper({ what: 'mount', signal }, (program) => {
    const [again, done] = [program.label(), program.label()]
    program.place(again)
    program.callPath('umount2', [program.text(path), MNT_DETACH], { onZero: again, onError: done })
    program.place(done)
  })
}

/** Resolves when the file system responds. NFS and CIFS always ask their server for statfs(2). */
export async function probeVolume(path: string, signal: AbortSignal): Promise<void> {
  await runHelper({ what: 'mount', signal }, (program) => {
    const fd = program.variable()
    openHost(program, path, { flags: O_PATH, to: fd })
    program.call('fstatfs', [fd, program.space(statfsBytes)])
  })
}
