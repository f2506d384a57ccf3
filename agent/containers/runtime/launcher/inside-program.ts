// Paths in a container, as instructions of a program that has the rights of the host's root. Whatever such a
// path leads through (links of the image, of a volume that others change right now, of /proc), it ends
// inside the container's root or is refused:
//
//   /v/x/new --> openat2 in the root, no magic links --> a descriptor --> mkdirat, mount, fchdir
//
// Nothing else makes instructions that name such a path (scripts/test/tidy.ts). Before Linux 5.6 the kernel cannot
// keep a path inside: it is walked part by part then, and a link in it is refused.

import { posix } from 'node:path'
import { defined } from '../../../../core/base/defined.ts'
import {
  ENOENT,
  EPERM,
  MS_BIND,
  MS_REC,
  O_CLOEXEC,
  O_PATH,
  S_IFREG,
} from '../../../../net/linux/constants.ts'
import type { DeviceNode } from '../security/devices.ts'
import { type MountOptions, makeDevice, makeReadOnly, mask, mountAt } from './own-program.ts'
import type {
  Argument,
  InstructionOptions,
  Label,
  ProgramBuilder,
  ProgramValue,
} from './syscall-program.ts'
import { here, openFlags } from './syscalls.ts'

export interface OpenOptions {
  /** Where its descriptor goes. */
  readonly to: ProgramValue
  /** Default: it is opened for its path alone. */
  readonly flags?: number
  /** Below which open folder; absent: the container's root. */
  readonly from?: Argument
  /** Default: `inRoot`. */
  readonly resolve?: number
  /** What it is for, as an error shall say. */
  readonly what: string
  /** Absent: on fault. */
  readonly onError?: Label
}

/** Something that is there already, as one more mount. */
export interface BindOptions {
  readonly source: string
  readonly isFile: boolean
  readonly what: string
  /** Left out where its place is missing and cannot be made. */
  readonly isOptional?: boolean
}

/** f_type of statfs(2). */
const procType = 0x9fa0
const statfsBytes = 120
const pathBytesMax = 4096
/** The first byte of a path that is in view, as the last of four. */
const slashWord = 0x2f00_0000

/** What becomes of links: RESOLVE_* of openat2(2). Those of /proc to open files are always refused. */
export const resolutions = {
  /** Followed as in the container, whose root is the end of all. */
  inRoot: 0x10 | 2,
  /** Followed unless they lead out. */
  beneath: 8 | 2,
} as const

/** Numbers above all that instructions open by themselves: the root, and what is mounted on next. */
export const root = 200
const target = 201
const targetPath = `/proc/self/fd/${target}`

/** From here on paths are those below this folder; absent: below the root of this process. */
export function holdRoot(program: ProgramBuilder, path = '/'): void {
  hold(program, openRoot(program, path), root)
}

function openRoot(program: ProgramBuilder, path: string): ProgramValue {
  const fd = program.variable()
  const flags = O_PATH | O_CLOEXEC | openFlags(program.processor).directory
  program.callPath('openat', [here, program.text(path), flags, 0], {
    to: fd,
    what: `open of ${path}`,
  })
  return fd
}

/** Gives a descriptor a number that is known now. */
export function hold(program: ProgramBuilder, fd: ProgramValue, place: number): void {
  program.call('dup3', [fd, place, O_CLOEXEC])
  program.call('close', [fd])
}

/** Opens what is there; links are followed as the container would follow them. */
export function openInside(program: ProgramBuilder, path: string, options: OpenOptions): void {
  if (!program.canOpenInside) return openByParts(program, path, options)
  const { to, from = root, flags = O_PATH, resolve = resolutions.inRoot, what, onError } = options
  const how = program.words([flags | O_CLOEXEC, 0, resolve])
  const values = [from, program.text(path), how, 24]
  const [again, done] = [program.label(), program.label()]
  program.callPath('openat2', values, { to, what, onError: again })
  program.jump(done)
  program.place(again)
  // While a folder is moved anywhere on the host, the kernel is not sure where ".." leads.
  program.callPath('openat2', values, { to, what, ...defined({ onError }) })
  program.place(done)
}

function openByParts(
  program: ProgramBuilder,
  path: string,
  { to, from = root, flags = O_PATH, what, onError }: OpenOptions,
): void {
  const { directory, noFollow } = openFlags(program.processor)
  const options: InstructionOptions = { to, what, ...defined({ onError }) }
  const parts = partsOf(path)
  const before = program.variable()
  program.callPath('openat', [from, program.text('.'), O_PATH | O_CLOEXEC | directory, 0], options)
  parts.forEach((part, index) => {
    const isLast = index === parts.length - 1
    const how = (isLast ? flags : O_PATH | directory) | noFollow | O_CLOEXEC
    program.subtract(to, 0, { to: before })
    program.callPath('openat', [before, program.text(part), how, 0], options)
    program.call('close', [before])
  })
}

/** Names from the root on. */
function partsOf(path: string): readonly string[] {
  return posix
    .normalize(`/${path}`)
    .split('/')
    .filter((part) => part !== '')
}

type ReachOptions = Pick<OpenOptions, 'what' | 'onError'> & {
  readonly isFile?: boolean
}

/** Makes what is missing of a path, and holds its end as `target`. */
function reach(program: ProgramBuilder, path: string, options: ReachOptions): void {
  const { isFile = false, ...common } = options
  const [missing, done] = [program.label(), program.label()]
  const fd = program.variable()
  openInside(program, path, { ...common, to: fd, onError: missing })
  program.jump(done)
  program.place(missing)
  const parts = partsOf(path)
  program.call('dup3', [root, target, O_CLOEXEC])
  parts.forEach((name, index) => {
    const isLast = index === parts.length - 1
    const [call, mode] =
      isLast && isFile ? (['mknodat', S_IFREG | 0o644] as const) : (['mkdirat', 0o755] as const)
    // What is there stays, also a link to nowhere: that is found out when it is opened.
    program.callPath(call, [target, program.text(name), mode, 0], { onError: 'ignore' })
    openInside(program, parts.slice(0, index + 1).join('/'), { ...common, to: fd })
    if (!isLast) hold(program, fd, target)
  })
  program.place(done)
  hold(program, fd, target)
}

/** Makes a folder with all above it that is missing. Where it cannot be, it is missed by its user. */
export function makeDirectory(program: ProgramBuilder, path: string): void {
  const end = program.label()
  reach(program, path, { what: `folder ${path}`, onError: end })
  program.place(end)
}

/** Mounts a file system on a folder at the root that is the launcher's own affair: it is no link. */
export function mountTop(
  program: ProgramBuilder,
  name: 'proc' | 'dev' | 'sys',
  plan: MountOptions,
): void {
  const what = `mount of ${plan.kind} on /${name}`
  const fd = program.variable()
  const { directory, noFollow } = openFlags(program.processor)
  program.callPath('mkdirat', [root, program.text(name), 0o755], { onError: 'ignore' })
  const flags = O_PATH | O_CLOEXEC | directory | noFollow
  program.callPath('openat', [root, program.text(name), flags, 0], { to: fd, what })
  hold(program, fd, target)
  mountAt(program, targetPath, { ...plan, what })
}

/** Mounts a new file system where the user wants it. */
export function mountInside(program: ProgramBuilder, path: string, plan: MountOptions): void {
  const what = `mount of ${plan.kind} on ${path}`
  reach(program, path, { what })
  checkTarget(program, path)
  mountAt(program, targetPath, { ...plan, what })
}

/** Shows the file or folder `source`, with what is mounted in it, where the user wants it. */
export function bindInside(program: ProgramBuilder, path: string, plan: BindOptions): void {
  const { source, isFile, what, isOptional = false } = plan
  const done = program.label()
  reach(program, path, { what, isFile, ...(isOptional ? { onError: done } : {}) })
  checkTarget(program, path)
  const values = [program.text(source), program.text(targetPath), 0, MS_BIND | MS_REC, 0]
  program.callPath('mount', values, { what })
  program.place(done)
}

/**
 * Links may have led to where a mount would change what the runtime itself, or a program that is
 * started later, takes for the kernel's word; or over the whole root.
 */
function checkTarget(program: ProgramBuilder, path: string): void {
  const [inProc, isRoot, fine] = [program.label(), program.label(), program.label()]
  const [facts, length] = [program.space(statfsBytes), program.variable()]
  program.call('fstatfs', [target, facts])
  program.subtract({ address: facts }, procType, { onZero: inProc })
  const name = [program.text(targetPath), program.space(pathBytesMax), pathBytesMax] as const
  program.callPath('readlinkat', [here, ...name], { to: length })
  program.subtract(length, '/'.length, { onZero: isRoot })
  program.jump(fine)
  program.place(inProc)
  program.fail(EPERM, `invalid mount path ${path}: it is inside /proc`)
  program.place(isRoot)
  program.fail(EPERM, `invalid mount path ${path}: destination can't be '/'`)
  program.place(fine)
}

/** Makes a device node; links may lead to its folder. */
export function makeDeviceInside(program: ProgramBuilder, node: DeviceNode): void {
  const { dir, base } = posix.parse(node.path)
  reach(program, dir, { what: `device ${node.path}` })
  makeDevice(program, { ...node, path: base, directory: target })
}

/** Hides what is there, as `mask` does. */
export function maskInside(program: ProgramBuilder, path: string, empty: string): void {
  const [fd, failed, there, done] = [
    program.variable(),
    program.label(),
    program.label(),
    program.label(),
  ]
  const what = `mask of ${path}`
  openInside(program, path, { to: fd, what, onError: failed })
  program.jump(there)
  program.place(failed)
  program.subtract(fd, -ENOENT, { onZero: done })
  program.jump(program.fault)
  program.place(there)
  hold(program, fd, target)
  mask(program, targetPath, { empty, what })
  program.place(done)
}

/** The root can only be read; what is mounted in it is as it was. */
export function makeRootReadOnly(program: ProgramBuilder): void {
  makeReadOnly(program, `/proc/self/fd/${root}`, { what: 'read-only /' })
}

/**
 * Makes the folder the working folder of this process. All that was open before should be closed: what
 * is reached by a path then is the container's.
 */
export function enterDirectory(
  program: ProgramBuilder,
  path: string,
  { onError }: { readonly onError?: Label } = {},
): void {
  const options = { what: `chdir to ${path}`, ...defined({ onError }) }
  const [fd, first, done] = [program.variable(), program.variable(), program.label()]
  // A limit of open files may be set by now, so no numbers of ours.
  const from = openRoot(program, '/')
  const flags = O_PATH | openFlags(program.processor).directory
  openInside(program, path, { ...options, from, to: fd, flags })
  program.call('fchdir', [fd], options)
  program.call('close', [fd])
  program.call('close', [from])
  // The kernel says "(unreachable)/..." of a folder that is not below the root.
  const name = program.space(8 + pathBytesMax) + 8
  program.call('getcwd', [name, pathBytesMax], options)
  program.load4(name - 3, { to: first })
  program.subtract(first, slashWord, { onZero: done })
  program.fail(EPERM, `chdir to ${path}: it is outside of the container`)
  program.place(done)
}

/** Becomes the first of the programs that is there. Whoever is still here goes on at `fault`. */
export function execInside(
  program: ProgramBuilder,
  paths: readonly string[],
  {
    args,
    env,
    what,
  }: { readonly args: readonly string[]; readonly env: readonly string[]; readonly what: string },
): void {
  const [words, variables] = [program.texts(args), program.texts(env)]
  for (const path of paths) {
    const next = program.label()
    const result = program.variable()
    const error = { onError: 'ignore', what, to: result } as const
    program.callPath('execve', [program.text(path), words, variables], error)
    program.subtract(result, -ENOENT, { onZero: next })
    // Once more, for its error.
    program.callPath('execve', [program.text(path), words, variables], { what })
    program.place(next)
  }
  program.callPath('execve', [program.text(args[0] ?? ''), 0, 0], { what })
}
