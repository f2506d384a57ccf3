// Explains why a program that exists could not be executed. execve(2) fails with ENOENT not only if
// the program is missing, but also if the interpreter of a script or the loader of an ELF file is
// missing. This file reads the program's first bytes to find out which file it needs.

import { closeSync, readSync, realpathSync } from 'node:fs'
import { posix } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { findInImage, resolveInImage } from '../images/image-files.ts'
import { openFile, openFileBelow } from '../images/layer-directory.ts'
import { commandOf, type ResolvedConfig } from './container.ts'
import { candidates, type ProcessPlan } from './launcher/process-program.ts'
import type { VolumeStore } from './volumes.ts'

type Command = Pick<ProcessPlan, 'args' | 'env' | 'directory'>
/** Opens a regular file by its absolute path in the container, or returns undefined. */
type Open = (path: string) => number | undefined

/** The size of the start of a file that holds a `#!` line or the ELF program headers. */
const headBytes = 4_096
/** The kernel reads no more of a `#!` line than this (BINPRM_BUF_SIZE). */
const pathBytesMax = 256
/** The kernel allows the interpreter of a script to be a script again, up to four times. */
const depthMax = 5
const PT_INTERP = 3

/** Names the file that a command lacks in the container whose root directory is `root`. */
export function explainInRunning(root: string, command: Command): string | undefined {
  return explain(command, (path) => openFileBelow(root, path))
}

/** Names the file that a command lacks in a container that could not be started. */
export function explainInStopped(
  config: ResolvedConfig,
  { layers, volumes }: { readonly layers: readonly string[]; readonly volumes: VolumeStore },
): string | undefined {
  const { mounts, env, folder } = config
  const command = { args: commandOf(config), env, directory: folder }
  return explain(command, (given) => {
    const path = posix.resolve('/', resolveInImage(layers, given))
    const [inner] = mounts
      .map((mount) => ({ mount, target: posix.resolve('/', resolveInImage(layers, mount.target)) }))
      .filter(({ target }) => `${path}/`.startsWith(`${target}/`))
      .toSorted((one, other) => other.target.length - one.target.length)
    if (inner === undefined) {
      const place = findInImage(layers, path)?.places[0]
      return place === undefined ? undefined : openFile(place)
    }
    const { mount, target } = inner
    const rest = path.slice(target.length)
    if (mount.type === 'tmpfs') return undefined
    if (mount.type === 'volume') {
      return openFileBelow(volumes.directoryOf(mount.name), `${mount.subpath ?? ''}${rest}`)
    }
    const source = realpathSync(mount.source)
    return rest === '' ? openFile(source) : openFileBelow(source, rest)
  })
}

function explain({ args: [name = ''], env, directory }: Command, open: Open): string | undefined {
  const inspect = (path: string): Need | undefined =>
    readNeed(open(posix.resolve('/', directory, path)))
  try {
    for (const candidate of candidates(name, env)) {
      let [path, need] = [candidate, inspect(candidate)]
      for (let depth = 0; need?.path !== undefined && depth < depthMax; depth++) {
        const next = inspect(need.path)
        if (next === undefined) return describe(path, need.path, need.isScript)
        path = need.path
        need = next
      }
    }
  } catch (error) {
    // The explanation is optional, and must not replace the error that it explains.
    if (!(error instanceof CodedError) && codeOf(error) === '') throw error
  }
  return undefined
}

function describe(program: string, needed: string, isScript: boolean): string {
  const [path, missing] = [program, needed].map((text) => sanitizeText(text, pathBytesMax).trim())
  if (isScript && needed.endsWith('\r')) {
    return `${path} needs the interpreter "${missing}\\r" because it has Windows line endings; convert the script to Unix line endings`
  }
  const [kind, remedy] = isScript
    ? ['interpreter', 'install the interpreter or change the first line of the script']
    : [
        'ELF loader',
        "build the program for the image's C library and architecture, or link it statically",
      ]
  return `${path} needs the ${kind} ${missing}, which is missing in the container; ${remedy}`
}

/** The file that a program needs in order to be executed. A static program has no `path`. */
interface Need {
  readonly path: string | undefined
  readonly isScript: boolean
}

/** Reads what an open program needs, and closes the descriptor. */
function readNeed(fd: number | undefined): Need | undefined {
  if (fd === undefined) return undefined
  const read = (at: number, length: number): Buffer => {
    const bytes = Buffer.alloc(length)
    return bytes.subarray(0, readSync(fd, bytes, 0, length, at))
  }
  try {
    const head = read(0, headBytes)
    const script = /^#![ \t]*([^ \t\n\0]+)/.exec(head.toString('utf8', 0, pathBytesMax))?.[1]
    if (script !== undefined) return { path: script, isScript: true }
    const at = loaderOffset(head)
    const loader = at === undefined ? '' : read(at, pathBytesMax).toString().split('\0')[0]
    return { path: loader || undefined, isScript: false }
  } finally {
    closeSync(fd)
  }
}

/** Returns the file offset of the loader's path in a little-endian ELF file. See elf(5). */
function loaderOffset(head: Buffer): number | undefined {
  if (head.length < 64 || head.toString('latin1', 0, 4) !== '\x7fELF') return undefined
  const is64 = head[4] === 2
  const first = head.readUInt32LE(is64 ? 32 : 28)
  const size = head.readUInt16LE(is64 ? 54 : 42)
  const count = head.readUInt16LE(is64 ? 56 : 44)
  for (let index = 0; index < count; index++) {
    const at = first + index * size
    if (at + 12 > head.length) break
    if (head.readUInt32LE(at) === PT_INTERP) return head.readUInt32LE(at + (is64 ? 8 : 4))
  }
  return undefined
}
