// A container's file system, as instructions: its image, then all that is mounted into it, and nothing else to
// be seen.
//
//   image at FOLDER/root --> its /proc, /sys and /dev --> sources of mounts gathered (host-program.ts)
//     --> the host is let go --> cgroups --> mounts of the user --> masks
//
// Paths of an image or a volume are not to be trusted: a folder may be a link that leads out, and a
// container that shares the volume may make it one right now. So they are opened inside the container's
// root alone (inside-program.ts), when nothing of the host is left to be reached.

import { posix } from 'node:path'
import type { DeviceNode } from '../security/devices.ts'
import {
  emptyFile,
  gatherSources,
  type HostSource,
  type ImageMountPlan,
  leaveHost,
  leaveMounts,
  leaveSources,
  mountImage,
  sourcePath,
} from './host-program.ts'
import {
  bindInside,
  holdRoot,
  makeDeviceInside,
  makeDirectory,
  makeRootReadOnly,
  maskInside,
  mountInside,
  mountTop,
} from './inside-program.ts'
import {
  freeze,
  linkOwn,
  makeDevices,
  makeReadOnly,
  mask,
  mountOwn,
  writeOwn,
} from './own-program.ts'
import type { ProgramBuilder } from './syscall-program.ts'

export interface BindPlan extends HostSource {
  readonly type: 'bind'
  readonly target: string
  /** Left out where its target is missing and cannot be made. */
  readonly isOptional?: boolean
}

export interface FileSystemPlan {
  readonly type: 'file-system'
  readonly kind: string
  readonly source: string
  readonly target: string
  readonly flags: number
  readonly options: string
}

export type MountPlan = BindPlan | FileSystemPlan

export interface RootPlan extends ImageMountPlan {
  readonly mounts: readonly MountPlan[]
  readonly devices: readonly DeviceNode[]
  /** Mounts of the cgroup trees; seen by the container from its own root on. */
  readonly cgroupVersion: 1 | 2
  /** Made if it is missing. */
  readonly workingDirectory: string
  readonly shmBytes: number
  readonly sysctls: Readonly<Record<string, string>>
  readonly isReadOnly: boolean
  readonly isPrivileged: boolean
  /** Of /sys, unless it is privileged. */
  readonly maskedPaths: readonly string[]
  readonly hasMqueue: boolean
}

export const mountFlags = {
  readOnly: 1,
  noSuid: 2,
  noDev: 4,
  noExec: 8,
  noAccessTimes: 1024,
  private: 1 << 18,
  slave: 1 << 19,
  relativeTimes: 1 << 21,
} as const

const { readOnly, noSuid, noDev, noExec } = mountFlags
const unsafe = noSuid | noDev | noExec

/** What a container must not see of the host, and what it must not change. As Docker has it. */
const maskedProc = [
  ...['asound', 'acpi', 'interrupts', 'kcore', 'keys', 'latency_stats', 'timer_list'],
  ...['timer_stats', 'sched_debug', 'scsi'],
] as const
const frozenProc = ['bus', 'fs', 'irq', 'sys', 'sysrq-trigger'] as const

const deviceLinks = {
  fd: '/proc/self/fd',
  stdin: '/proc/self/fd/0',
  stdout: '/proc/self/fd/1',
  stderr: '/proc/self/fd/2',
  ptmx: 'pts/ptmx',
} as const

/** Makes the root and goes into it; `insideDev` adds instructions once /dev is there. */
export function enterRoot(program: ProgramBuilder, plan: RootPlan, insideDev: () => void): void {
  const { directory, mounts, isPrivileged } = plan
  program.call('umask', [0])
  leaveMounts(program)
  mountImage(program, plan)
  holdRoot(program, `${directory}/root`)
  // In a user namespace the kernel wants to see the host's beside these two.
  mountTop(program, 'proc', { kind: 'proc', flags: unsafe })
  mountTop(program, 'sys', { kind: 'sysfs', flags: unsafe | (isPrivileged ? 0 : readOnly) })
  mountTop(program, 'dev', { kind: 'tmpfs', flags: noSuid, options: 'mode=755,size=65536k' })
  const sources = mounts.filter((mount) => mount.type === 'bind')
  gatherSources(program, sources)
  leaveHost(program)

  fillDev(program, plan)
  insideDev()
  mountCgroups(program, plan)
  for (const [name, text] of Object.entries(plan.sysctls)) {
    const path = `/proc/sys/${name.replaceAll('.', '/')}`
    writeOwn(program, path, { text, what: `sysctl ${name}=${text}` })
  }
  if (!isPrivileged) {
    for (const name of maskedProc) mask(program, `/proc/${name}`, { empty: emptyFile })
    for (const name of frozenProc) freeze(program, `/proc/${name}`)
  }

  // From here on there are paths that others may have changed.
  for (const device of devicesOf(plan, { isInDev: false })) makeDeviceInside(program, device)
  for (const mount of mounts) {
    if (mount.type === 'bind') {
      const what = `mount of ${mount.source} on ${mount.target}`
      const source = sourcePath(sources.indexOf(mount))
      bindInside(program, mount.target, { ...mount, source, what })
    } else mountInside(program, mount.target, mount)
  }
  // The user may have mounted the host's.
  if (!isPrivileged) for (const path of plan.maskedPaths) maskInside(program, path, emptyFile)
  leaveSources(program)
  makeDirectory(program, plan.workingDirectory)
  if (plan.isReadOnly) makeRootReadOnly(program)
}

function devicesOf(
  { devices }: RootPlan,
  { isInDev }: { readonly isInDev: boolean },
): readonly DeviceNode[] {
  return devices
    .map((device) => ({ ...device, path: posix.normalize(`/${device.path}`) }))
    .filter(({ path }) => path.startsWith('/dev/') === isInDev)
}

function fillDev(program: ProgramBuilder, plan: RootPlan): void {
  const { shmBytes, hasMqueue } = plan
  makeDevices(program, devicesOf(plan, { isInDev: true }))
  for (const [name, to] of Object.entries(deviceLinks)) linkOwn(program, `/dev/${name}`, to)
  const pts = 'newinstance,ptmxmode=0666,mode=0620,gid=5'
  mountOwn(program, '/dev/pts', { kind: 'devpts', flags: noSuid | noExec, options: pts })
  const shm = `mode=1777,size=${shmBytes}`
  mountOwn(program, '/dev/shm', { kind: 'tmpfs', source: 'shm', flags: unsafe, options: shm })
  if (hasMqueue) mountOwn(program, '/dev/mqueue', { kind: 'mqueue', flags: unsafe })
}

/** In its own cgroup namespace the container sees its own limits, and no others. */
function mountCgroups(program: ProgramBuilder, { cgroupVersion, isPrivileged }: RootPlan): void {
  const directory = '/sys/fs/cgroup'
  const flags = unsafe | (isPrivileged ? 0 : readOnly)
  if (cgroupVersion === 2) return mountOwn(program, directory, { kind: 'cgroup2', flags })
  mountOwn(program, directory, { kind: 'tmpfs', flags: unsafe, options: 'mode=755' })
  for (const options of ['memory', 'cpu', 'cpuacct', 'pids']) {
    // Some machines have two of them in one tree, which then has another name.
    const plan = { kind: 'cgroup', flags, options, isOptional: true }
    mountOwn(program, `${directory}/${options}`, plan)
  }
  if (!isPrivileged) makeReadOnly(program, directory)
}
