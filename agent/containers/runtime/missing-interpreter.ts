// Explains why a program that exists could not be executed. execve(2) fails with ENOENT not only if
// the program is missing, but also if the interpreter of a script or the loader of an ELF file is
// missing. This file reads the program's first bytes to find out which file it needs.

import { posix } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { ReadFile } from '../../base/confined-path.ts'
import { accessPath } from '../../base/path-process.ts'
import { ImageFiles } from '../images/image-files.ts'
import { commandOf, type ResolvedConfig } from './container.ts'
import { candidates, type ProcessPlan } from './launcher/process-program.ts'
import type { VolumeStore } from './volumes.ts'

type Command = Pick<ProcessPlan, 'args' | 'env' | 'directory'>

/** The size of the start of a file that holds a `#!` line or the ELF program headers. */
const headBytes = 4_096
/** The kernel reads no more of a `#!` line than this (BINPRM_BUF_SIZE). */
const pathBytesMax = 256
/** The kernel allows the interpreter of a script to be a script again, up to four times. */
const depthMax = 5
const PT_INTERP = 3

/** Names the file that a command lacks in a container that could not be started. */
export function explainInStopped(
  config: ResolvedConfig,
  { layers, volumes }: { readonly layers: readonly string[]; readonly volumes: VolumeStore },
): Promise<string | undefined> {
  const { mounts, env, folder } = config
  const image = new ImageFiles(layers)
  return explainMissing(
    { args: commandOf(config), env, directory: folder },
    async (given, options = {}) => {
      const path = await image.resolve(given)
      const targets = await Promise.all(mounts.map(({ target }) => image.resolve(target)))
      const [inner] = mounts
        .map((mount, at) => ({ mount, target: targets[at] ?? '' }))
        .filter(({ target }) => `${path}/`.startsWith(`${target}/`))
        .toSorted((one, other) => other.target.length - one.target.length)
      if (inner === undefined) return await image.read(path, options)
      const { mount, target } = inner
      const rest = path.slice(target.length)
      if (mount.type === 'tmpfs') return undefined
      if (mount.type === 'volume') {
        const below = `${mount.subpath ?? ''}${rest}`
        return await accessPath('readConfined', [volumes.directoryOf(mount.name), below, options])
      }
      const source = await accessPath('realpath', [mount.source])
      const [root, below] =
        rest === '' ? [posix.dirname(source), posix.basename(source)] : [source, rest]
      return await accessPath('readConfined', [root, below, options])
    },
  )
}

/** Names the file that a command lacks in the container whose files `read` returns. */
export async function explainMissing(
  { args: [name = ''], env, directory }: Command,
  read: ReadFile,
): Promise<string | undefined> {
  const inspect = (path: string): Promise<Need | undefined> =>
    readNeed(posix.resolve('/', directory, path), read)
  try {
    for (const candidate of candidates(name, env)) {
      let [path, need] = [candidate, await inspect(candidate)]
      for (let depth = 0; need?.path !== undefined && depth < depthMax; depth++) {
        const next = await inspect(need.path)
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

/** Reads what a program needs. Returns undefined if the program does not exist. */
async function readNeed(program: string, read: ReadFile): Promise<Need | undefined> {
  const bytes = await read(program, { part: { offset: 0, sizeBytes: headBytes } })
  if (bytes === undefined) return undefined
  const head = Buffer.from(bytes)
  const script = /^#![ \t]*([^ \t\n\0]+)/.exec(head.toString('utf8', 0, pathBytesMax))?.[1]
  if (script !== undefined) return { path: script, isScript: true }
  const offset = loaderOffset(head)
  if (offset === undefined) return { path: undefined, isScript: false }
  const loader = await read(program, { part: { offset, sizeBytes: pathBytesMax } })
  return { path: new TextDecoder().decode(loader).split('\0')[0] || undefined, isScript: false }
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
