// Emits launcher instructions for a container's newly mounted /proc, /dev and /sys. No other
// process has had access to these file systems yet. They therefore contain no untrusted symbolic
// links, and their paths need no special checks. As soon as any user-requested mount is attached,
// inside-program.ts must be used instead of this file.

import { posix } from 'node:path'
import { joinDeviceNumber } from '../../../../core/base/device-number.ts'
import {
  ENOENT,
  MS_BIND,
  MS_REC,
  O_CLOEXEC,
  O_WRONLY,
  S_IFCHR,
  S_IFREG,
} from '../../../../net/linux/constants.ts'
import type { DeviceNode } from '../security/devices.ts'
import type { ProgramBuilder } from './syscall-program.ts'
import { AT_FDCWD } from './syscalls.ts'

/** Options for mounting a new file system. */
export interface MountOptions {
  readonly kind: string
  readonly source?: string
  readonly flags: number
  readonly options?: string
  /** Ignores a failure, for example if the kernel lacks the file system. */
  readonly isOptional?: boolean
}

const S_IFBLK = 0o060000
const AT_SYMLINK_NOFOLLOW = 0x100
const AT_RECURSIVE = 0x8000
const MS_RDONLY = 1
/** MS_NOSUID, MS_NODEV, MS_NOEXEC. */
const MS_UNSAFE = 2 | 4 | 8
const MS_REMOUNT = 32

/** Mounts a file system, creating the mount point if necessary. */
export function mountOwn(program: ProgramBuilder, path: string, plan: MountOptions): void {
  program.callPath('mkdirat', [AT_FDCWD, program.text(path), 0o755], { onError: 'ignore' })
  mountAt(program, path, { ...plan, what: `mount of ${plan.kind} on ${path}` })
}

/** Mounts a file system on an existing path. */
export function mountAt(
  program: ProgramBuilder,
  path: string,
  plan: MountOptions & { readonly what: string },
): void {
  const { kind, source = kind, flags, options, isOptional = false, what } = plan
  const values = [program.text(source), program.text(path), program.text(kind), flags]
  const text = options === undefined ? 0 : program.text(options)
  const more = isOptional ? ({ onError: 'ignore' } as const) : {}
  program.callPath('mount', [...values, text], { what, ...more })
}

/** Bind-mounts a file to another path within /proc, /dev or /sys. */
export function bindOwn(program: ProgramBuilder, source: string, path: string): void {
  const what = `mount of ${source} on ${path}`
  program.callPath('mknodat', [AT_FDCWD, program.text(path), S_IFREG | 0o600, 0], { what })
  program.callPath('mount', [program.text(source), program.text(path), 0, MS_BIND, 0], { what })
}

/** Creates device nodes and their parent directories in /dev. */
export function makeDevices(program: ProgramBuilder, nodes: readonly DeviceNode[]): void {
  const made = new Set(['/dev'])
  const makeDirectory = (path: string): void => {
    if (made.has(path)) return
    makeDirectory(posix.dirname(path))
    program.callPath('mkdirat', [AT_FDCWD, program.text(path), 0o755])
    made.add(path)
  }
  for (const { path, ...node } of nodes) {
    makeDirectory(posix.dirname(path))
    makeDevice(program, { ...node, path, directory: AT_FDCWD })
  }
}

/**
 * Creates a device node relative to `directory`. If the directory is untrusted, `path` must be a
 * file name without slashes.
 */
export function makeDevice(
  program: ProgramBuilder,
  plan: DeviceNode & { readonly directory: number },
): void {
  const { directory, path, isBlock, major, minor, mode, uid, gid } = plan
  const what = `device ${path}`
  const number = joinDeviceNumber(major, minor)
  const kind = isBlock ? S_IFBLK : S_IFCHR
  program.callPath('mknodat', [directory, program.text(path), kind | mode, number], { what })
  if (uid === 0 && gid === 0) return
  program.callPath('fchownat', [directory, program.text(path), uid, gid, AT_SYMLINK_NOFOLLOW], {
    what,
  })
}

/** Creates a symbolic link. */
export function linkOwn(program: ProgramBuilder, path: string, to: string): void {
  program.callPath('symlinkat', [program.text(to), AT_FDCWD, program.text(path)], {
    what: `link ${path}`,
  })
}

/** Writes text to an existing file. */
export function writeOwn(
  program: ProgramBuilder,
  path: string,
  { text, what }: { readonly text: string; readonly what: string },
): void {
  const fd = program.variable()
  const bytes = Buffer.from(text)
  program.callPath('openat', [AT_FDCWD, program.text(path), O_WRONLY | O_CLOEXEC, 0], {
    to: fd,
    what,
  })
  program.call('write', [fd, program.bytes(bytes), bytes.length], { what })
  program.call('close', [fd])
}

/**
 * Hides a path by mounting the null device `empty` over a file, or an empty tmpfs over a directory.
 */
export function mask(
  program: ProgramBuilder,
  path: string,
  { empty, what = `mask of ${path}` }: { readonly empty: string; readonly what?: string },
): void {
  const [at, tmpfs] = [program.text(path), program.text('tmpfs')]
  const [done, result] = [program.label(), program.variable()]
  const first = { onError: 'ignore', onZero: done, to: result } as const
  program.callPath('mount', [program.text(empty), at, 0, MS_BIND, 0], first)
  program.subtract(result, -ENOENT, { onZero: done })
  program.callPath('mount', [tmpfs, at, tmpfs, MS_RDONLY | MS_UNSAFE, 0], { what })
  program.place(done)
}

/** Makes a path read-only, if it exists, by bind-mounting it onto itself. */
export function freeze(program: ProgramBuilder, path: string): void {
  const [at, what] = [program.text(path), `read-only ${path}`]
  const [result, failed, there, done] = [
    program.variable(),
    program.label(),
    program.label(),
    program.label(),
  ]
  const first = { to: result, what, onError: failed, onZero: there }
  program.callPath('mount', [at, at, 0, MS_BIND | MS_REC, 0], first)
  program.place(failed)
  program.subtract(result, -ENOENT, { onZero: done })
  program.jump(program.fault)
  program.place(there)
  const flags = MS_BIND | MS_REMOUNT | MS_RDONLY | MS_UNSAFE
  program.callPath('mount', [0, at, 0, flags, 0], { what })
  program.place(done)
}

/**
 * Makes a mount read-only. With `isRecursive`, the mounts below it are included, which needs Linux
 * 5.12.
 */
export function makeReadOnly(
  program: ProgramBuilder,
  path: string,
  {
    what = `read-only ${path}`,
    isRecursive = false,
  }: { readonly what?: string; readonly isRecursive?: boolean } = {},
): void {
  const done = program.label()
  const attributes = program.words([MS_RDONLY, 0, 0, 0])
  const values = [AT_FDCWD, program.text(path), isRecursive ? AT_RECURSIVE : 0, attributes, 32]
  program.callPath('mount_setattr', values, { onError: 'ignore', onZero: done })
  program.callPath('mount', [0, program.text(path), 0, MS_BIND | MS_REMOUNT | MS_RDONLY, 0], {
    what,
  })
  program.place(done)
}
