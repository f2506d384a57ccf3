// Turns a project's file or directory into configs and secrets, which reach every node. The mounts
// of these objects are read-only, so a write to a sent file fails instead of being lost.

import { formatInitialTarget } from '../../object/initial-files.ts'
import type { ComposeFileReference, ComposeObject, ServiceVolume } from '../compose-file.ts'

/** The contents of a file or directory. Paths are empty for the root, and otherwise like "/a/b". */
export interface LocalTree {
  readonly files: readonly TreeFile[]
  /** All directories, starting with the root. A repository records no owners, and omits this. */
  readonly directories?: readonly TreeFile[]
  readonly emptyDirectories: readonly string[]
}

export interface TreeFile {
  readonly path: string
  readonly sizeBytes: number
  readonly mode: number
  readonly uid: number
  readonly gid: number
  /** True if the file holds credentials, although its mode does not say so. */
  readonly isPrivate?: boolean
}

/** Every sent file is a mount of its own, and is kept in the memory of all managers. */
export const treeLimits = { entriesMax: 200, bytesMax: 4 * 2 ** 20 } as const

/** The files that only keep an empty directory in a repository, or that a desktop leaves behind. */
export const placeholders = ['.gitkeep', '.keep', '.gitignore', '.DS_Store']

export function isDatabaseFile(path: string): boolean {
  return /\.(db|sqlite3?|rdb|aof|wt|ibd|mdb)$|\/(PG_VERSION|ibdata1)$/.test(path)
}

/** A file that only its owner or group may read is sent as a secret, which the API never reveals. */
export function kindOfFile({
  mode,
  sizeBytes,
  isPrivate = false,
}: TreeFile): 'configs' | 'secrets' {
  return (isPrivate || (mode & 0o004) === 0) && sizeBytes > 0 ? 'secrets' : 'configs'
}

export interface SentFile {
  readonly kind: 'configs' | 'secrets'
  readonly object: ComposeObject
  readonly reference: ComposeFileReference
}

export interface SentMount {
  readonly stack: string
  readonly name: string
  readonly path: string
  readonly target: string
  /** Returns hexadecimal digits that identify a text. */
  readonly digest: (text: string) => string
}

/** A name has at most 64 characters, and a deploy key can create it only with the stack's prefix. */
const prefixLengthMax = 47

export function sentFiles(
  { files }: Pick<LocalTree, 'files'>,
  mount: SentMount,
): readonly SentFile[] {
  const { stack, name, path, target, digest } = mount
  const prefix = stack.slice(0, prefixLengthMax)
  const wordLength = Math.min(20, prefixLengthMax - prefix.length)
  return files.map((file) => {
    const whole = `${name}${file.path}`
    const word = (whole.split('/').at(-1) ?? '').replace(/[^a-z0-9]+/gi, '-').slice(0, wordLength)
    const key = `file-${word}-${digest(`${stack} ${whole}`).slice(0, 10)}`
    return {
      kind: kindOfFile(file),
      object: { name: `${prefix}_${key}`, file: `${path}${file.path}` },
      reference: {
        source: key,
        target: `${target}${file.path}`,
        uid: String(file.uid),
        gid: String(file.gid),
        mode: file.mode,
      },
    }
  })
}

/** A writable path of the project, of which each node makes its own copy at `source`. */
export interface InitialCopy extends Pick<SentMount, 'name' | 'path'> {
  readonly source: string
  readonly tree: Pick<LocalTree, 'files' | 'directories'>
}

export function initialFiles(
  { name, path, source: root, tree }: InitialCopy,
  { stack, digest }: Pick<SentMount, 'stack' | 'digest'>,
): readonly SentFile[] {
  const directories = (tree.directories ?? []).map(({ path, uid, gid, mode }): SentFile => {
    const source = `dir-${digest(stack).slice(0, 10)}`
    const target = formatInitialTarget({ root, type: 'directory', path })
    return {
      kind: 'configs',
      object: { name: `${stack.slice(0, prefixLengthMax)}_${source}`, content: '' },
      reference: { source, target, uid: String(uid), gid: String(gid), mode },
    }
  })
  const target = formatInitialTarget({ root, type: 'file', path: '' })
  return [...directories, ...sentFiles(tree, { stack, digest, name, path, target })]
}

/**
 * Returns the mounts that lie under the files of a sent directory. They hide what the image has at
 * that path, as the bind mount would. `source` is the node's directory for new files.
 */
export function sentDirectories(
  { files, emptyDirectories }: LocalTree,
  { target, source }: { readonly target: string; readonly source: string | undefined },
): readonly ServiceVolume[] {
  if (files[0]?.path === '') return []
  return ['', ...emptyDirectories].map((path) =>
    source === undefined
      ? { type: 'tmpfs', target: `${target}${path}`, read_only: true, tmpfs: { mode: 0o755 } }
      : { type: 'bind', source: `${source}${path}`, target: `${target}${path}` },
  )
}
