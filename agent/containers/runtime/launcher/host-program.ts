// The host's files, as instructions of a program that starts a container. What a container needs of them is
// gathered before any path of its own is looked at, and then the host is let go:
//
//   sources of mounts --bound--> 0, 1, 2, ... in a file system that only this process sees
//     --> pivot_root --> bound from there to where the container has them --> that file system is gone
//
// So whatever a path of the container leads to, it is something that the container has anyway. And a
// mount is read-only before it is placed: it need not be found again by a path that may have changed.

import {
  MNT_DETACH,
  MS_BIND,
  MS_NOSUID,
  MS_REC,
  O_CLOEXEC,
  O_PATH,
  O_WRONLY,
  S_IFCHR,
  S_IFREG,
} from '../../../../net/linux/constants.ts'
import { isInUserNamespace } from '../../../../net/linux/user-namespace.ts'
import { hold, openInside, resolutions, root } from './inside-program.ts'
import { makeReadOnly, mountOwn } from './own-program.ts'
import type { InstructionOptions, ProgramBuilder } from './syscall-program.ts'
import { here } from './syscalls.ts'

/** What is mounted of the host. */
export interface HostSource {
  readonly source: string
  /** Only this of it; no link on the way may lead out. */
  readonly beneath?: string
  readonly isFile: boolean
  readonly isReadOnly: boolean
  /** With what is mounted inside the source. */
  readonly isRecursive: boolean
  /** MS_SLAVE, for what the host mounts there later to be seen; absent: private. */
  readonly propagation?: number
}

export interface ImageMountPlan {
  /** Of the container: has upper, work and root. */
  readonly directory: string
  /** Where the layers are, and their names in it, the top one first. */
  readonly layersDirectory: string
  readonly layers: readonly string[]
  /** Its own files are not needed after a loss of power: nothing waits for the disk then. */
  readonly isDisposable: boolean
}

const AT_REMOVEDIR = 0x200
const MS_UNBINDABLE = 1 << 17
const MS_PRIVATE = 1 << 18
const MS_SLAVE = 1 << 19
/** Character device 1:3. */
const nullDevice = (1 << 8) | 3

/** Where what is gathered lies, the container's own /dev, and what is being fetched. */
const [gathered, dev, fetched] = [202, 203, 204]
const gatheredName = '.mounts'
const gatheredPath = `/proc/self/fd/${dev}/${gatheredName}`

/** Path of the null device for masks, whatever the container's own has become. */
export const emptyFile = `/proc/self/fd/${gathered}/null`

/** Path of the source with that number, once it was gathered. */
export function sourcePath(index: number): string {
  return `/proc/self/fd/${gathered}/${index}`
}

/** Opens a path of the host, or with `from` one below that folder of the host. */
export function openHost(
  program: ProgramBuilder,
  path: string,
  options: InstructionOptions & { readonly from?: number; readonly flags: number },
): void {
  const { from = here, flags, ...common } = options
  program.callPath('openat', [from, program.text(path), flags | O_CLOEXEC, 0], common)
}

/** Writes a text into a file of the host that is there. */
export function writeHost(
  program: ProgramBuilder,
  path: string,
  { text, ...options }: InstructionOptions & { readonly text: string },
): void {
  const fd = program.variable()
  const bytes = Buffer.from(text)
  openHost(program, path, { ...options, flags: O_WRONLY, to: fd })
  program.call('write', [fd, program.bytes(bytes), bytes.length], options)
  program.call('close', [fd], { onError: 'ignore' })
}

/** What is mounted from here on is seen by this process's namespace alone. */
export function leaveMounts(program: ProgramBuilder): void {
  program.callPath('mount', [0, program.text('/'), 0, MS_REC | MS_SLAVE, 0], { what: 'own mounts' })
}

/** The image's files and the container's own over them, at `root` in its folder. `isView`: only to be read. */
export function mountImage(
  program: ProgramBuilder,
  plan: ImageMountPlan & { readonly isView?: boolean },
): void {
  const { directory, layersDirectory, layers, isDisposable, isView = false } = plan
  const overlay = program.text('overlay')
  const path = program.text(`${directory}/root`)
  // Relative to the layers' folder: the kernel takes a page of options.
  program.callPath('chdir', [program.text(layersDirectory)])
  const lower = layers.map(escaped).join(':')
  const own = `${escaped(directory)}/upper`
  const directories = isView
    ? `lowerdir=${own}:${lower}`
    : `lowerdir=${lower},upperdir=${own},workdir=${escaped(directory)}/work`
  const places = isInUserNamespace() ? `${directories},userxattr` : directories
  const done = program.label()
  // Without it the end of a container writes out all that this disk has not written yet.
  const options = program.text(`${places},volatile`)
  const first = { onError: 'ignore', onZero: done } as const
  if (isDisposable && !isView)
    program.callPath('mount', [overlay, path, overlay, 0, options], first)
  program.callPath('mount', [overlay, path, overlay, 0, program.text(places)], {
    what: 'mount of the image',
  })
  program.place(done)
}

/** Commas and colons part the options of overlayfs. */
function escaped(path: string): string {
  return path.replace(/[\\,:]/g, (letter) => `\\${letter}`)
}

/** Brings the sources to where `sourcePath` says, while /dev is the launcher's alone. */
export function gatherSources(program: ProgramBuilder, sources: readonly HostSource[]): void {
  const what = 'gathering what is mounted'
  const fd = program.variable()
  openHost(program, 'dev', { from: root, flags: O_PATH, to: fd, what })
  hold(program, fd, dev)
  mountOwn(program, gatheredPath, { kind: 'tmpfs', flags: MS_NOSUID, options: 'mode=700' })
  openHost(program, gatheredPath, { flags: O_PATH, to: fd, what })
  hold(program, fd, gathered)
  const isMapped = isInUserNamespace() // Then nobody makes devices, and the host's own is shown.
  const node = isMapped ? ([S_IFREG | 0o600, 0] as const) : ([S_IFCHR | 0o666, nullDevice] as const)
  program.callPath('mknodat', [gathered, program.text('null'), ...node], { what })
  const [directory, empty] = [program.text(`/proc/self/fd/${gathered}`), program.text(emptyFile)]
  const device = isMapped ? program.text('/dev/null') : empty
  program.callPath('mount', [device, empty, 0, MS_BIND, 0], { what })
  // Else a source that has all of the host in it would have these once more. Not so what is in it.
  program.callPath('mount', [0, directory, 0, MS_UNBINDABLE, 0], { what })
  sources.forEach((source, index) => {
    gather(program, source, index)
  })
}

function gather(program: ProgramBuilder, plan: HostSource, index: number): void {
  const { source, beneath, isFile, isReadOnly, isRecursive, propagation = MS_PRIVATE } = plan
  const what = `open of ${source}`
  const fd = program.variable()
  openHost(program, source, { flags: O_PATH, to: fd, what })
  hold(program, fd, fetched)
  if (beneath !== undefined) {
    // A container that has the same volume may be changing its links right now.
    const options = { to: fd, from: fetched, resolve: resolutions.beneath }
    openInside(program, beneath, { ...options, what: `volume subpath ${beneath}` })
    hold(program, fd, fetched)
  }
  const name = program.text(String(index))
  if (isFile) program.callPath('mknodat', [gathered, name, S_IFREG | 0o600, 0], { what })
  else program.callPath('mkdirat', [gathered, name, 0o700], { what })
  const [from, to] = [program.text(`/proc/self/fd/${fetched}`), program.text(sourcePath(index))]
  program.callPath('mount', [from, to, 0, MS_BIND | (isRecursive ? MS_REC : 0), 0], { what })
  program.call('close', [fetched])
  program.callPath('mount', [0, to, 0, MS_REC | propagation, 0], { what })
  if (isReadOnly) makeReadOnly(program, sourcePath(index), { what, isRecursive })
}

/** The container's root becomes this process's, and the only one that its namespace has. */
export function leaveHost(program: ProgramBuilder): void {
  program.call('fchdir', [root])
  program.callPath('pivot_root', [program.text('.'), program.text('.')])
  program.callPath('umount2', [program.text('.'), MNT_DETACH], { what: 'letting go of the host' })
  program.callPath('chdir', [program.text('/')])
}

/** Nothing is left of what was gathered but what was mounted from there. */
export function leaveSources(program: ProgramBuilder): void {
  const what = 'clearing /dev'
  program.callPath('umount2', [program.text(`/proc/self/fd/${gathered}`), MNT_DETACH], { what })
  program.callPath('unlinkat', [dev, program.text(gatheredName), AT_REMOVEDIR], { what })
}
