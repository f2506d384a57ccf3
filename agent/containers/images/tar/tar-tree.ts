// Packs an untrusted directory tree into a tar archive. The files may change while they are being
// read, and files that disappear are skipped.

import {
  closeSync,
  fstatSync,
  lstatSync,
  readdirSync,
  readlinkSync,
  readSync,
  statfsSync,
} from 'node:fs'
import { CodedError } from '../../../../core/base/error.ts'
import { codeOf } from '../../../../core/base/system-faults.ts'
import { partsOf } from '../../../base/confined-path.ts'
import { type LayerDirectory, openFile } from '../layer-directory.ts'
import { paddingOf } from './tar-reader.ts'
import { type TarHead, tarHeader } from './tar-writer.ts'

const chunkBytes = 256 * 1024
/**
 * The f_type values (see statfs(2) and linux/magic.h) of the kernel's virtual file systems. Files
 * on these file systems report no size, and reading some of these files has side effects.
 */
const virtualFileSystems = {
  proc: 0x9fa0,
  sysfs: 0x6265_6572,
  cgroup: 0x27_e0eb,
  cgroup2: 0x6367_7270,
  devpts: 0x1cd1,
  mqueue: 0x1980_0202,
  debugfs: 0x6462_6720,
  tracefs: 0x7472_6163,
  securityfs: 0x7363_6673,
  selinuxfs: 0xf97c_ff8c,
  smackfs: 0x4341_5d53,
  bpf: 0xcafe_4a11,
  pstore: 0x6165_676c,
  efivarfs: 0xde5e_81e4,
  binfmt_misc: 0x4249_4e4d,
  configfs: 0x6265_6570,
  fusectl: 0x6573_5543,
} as const
const virtualTypes: ReadonlySet<number> = new Set(Object.values(virtualFileSystems))

/**
 * Reports whether the directory is on a virtual file system such as /proc or /sys. As in Docker,
 * the contents of such a directory are not copied.
 */
export function isVirtualFileSystem(directory: LayerDirectory): boolean {
  return virtualTypes.has(statfsSync(`/proc/self/fd/${directory.here.fd}`).type)
}

/**
 * Packs the entry `name` of the current directory recursively, storing it under `path` in the
 * archive. An empty name means the current directory itself. The caller must write the
 * end-of-archive marker.
 */
export function* packTree(
  directory: LayerDirectory,
  tree: {
    readonly name: string
    readonly path: string
    /** The owner to record for all files. By default, each file keeps its owner. */
    readonly owner?: { readonly uid: number; readonly gid: number }
  },
): Generator<Uint8Array> {
  const { name, path } = tree
  const stat =
    name === ''
      ? fstatSync(directory.here.fd)
      : lstatSync(directory.place(name), { throwIfNoEntry: false })
  if (stat === undefined) return
  const head = {
    path,
    mode: stat.mode & 0o7777,
    uid: stat.uid,
    gid: stat.gid,
    ...tree.owner,
    mtime: stat.mtimeMs / 1000,
  }
  if (stat.isSymbolicLink()) {
    const target = unlessGone(() => readlinkSync(directory.place(name), 'latin1'))
    if (target !== undefined) yield tarHeader({ ...head, type: 'symlink', target })
  } else if (stat.isFile()) yield* fileMember(directory.place(name), head)
  else if (stat.isDirectory()) {
    const here = partsOf(directory.path)
    // If a symbolic link has replaced the directory in the meantime, the entry is skipped.
    // Following the link could cause endless recursion.
    if (name !== '' && !directory.step(name)) return
    yield tarHeader({ ...head, type: 'directory', path: `${path}/` })
    if (isVirtualFileSystem(directory)) return
    const names =
      unlessGone(() => readdirSync(`/proc/self/fd/${directory.here.fd}`, 'latin1')) ?? []
    const inside = partsOf(directory.path)
    for (const each of names) {
      directory.go(inside, gone)
      yield* packTree(directory, { ...tree, name: each, path: `${path}/${each}` })
    }
    directory.go(here, gone)
  }
}

function unlessGone<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch (error) {
    // EINVAL means that the path is no longer a link.
    if (!['ENOENT', 'EINVAL'].includes(codeOf(error))) throw error
    return undefined
  }
}

function gone(): never {
  throw new CodedError('not-found', 'a directory was removed while it was being copied')
}

function* fileMember(place: Buffer, head: Omit<TarHead, 'type'>): Generator<Uint8Array> {
  const fd = openFile(place)
  // The path is no longer a regular file.
  if (fd === undefined) return
  try {
    const { size } = fstatSync(fd)
    yield tarHeader({ ...head, type: 'file', size })
    for (let left = size; left > 0; ) {
      const chunk = Buffer.alloc(Math.min(left, chunkBytes))
      const count = readSync(fd, chunk)
      // If the file has shrunk, it is padded with zeros, because the header with its size was
      // already written.
      yield count === 0 ? chunk : chunk.subarray(0, count)
      left -= count === 0 ? chunk.length : count
    }
    yield Buffer.alloc(paddingOf(size))
  } finally {
    closeSync(fd)
  }
}
