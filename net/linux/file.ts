// Files: what the kernel can do with them and node:fs cannot.

import { addressOf, checked, checkedSize, cString, errno, libc } from '../native/ffi.ts'
import { EINVAL, S_IFCHR } from './constants.ts'

const AT_FDCWD = -100n
/** For labels of security modules. */
const attributeBytesMax = 4_096
const S_IFIFO = 0o010000
/** Older versions of glibc have no mknod to be called; the number is the architecture's. */
const mknodatNumber = process.arch === 'arm64' ? 33n : 259n
const flockNumber = process.arch === 'arm64' ? 32n : 73n
const renameat2Number = process.arch === 'arm64' ? 276n : 316n
const RENAME_NOREPLACE = 1n
/** The same on all processors. */
const openat2Number = 437n
const LOCK_SH = 1n
const LOCK_NB = 4n
const F_GETLK = 5
const F_WRLCK = 1
const F_UNLCK = 2

/** Sets an extended attribute of an open file or folder. Throws with the errno (ENOTSUP, EPERM). */
export function setAttribute(fd: number, name: string, value: Uint8Array): void {
  // An empty buffer has no address.
  const bytes = value.length === 0 ? Buffer.alloc(1) : Buffer.from(value)
  checked(
    `attribute ${name} of descriptor ${fd}`,
    libc().fsetxattr(fd, cString(name), bytes, BigInt(value.length), 0),
  )
}

/** A text in an extended attribute; undefined where there is none. Links are not followed. */
export function readAttribute(path: string, name: string): string | undefined {
  const value = Buffer.alloc(attributeBytesMax)
  const length = libc().lgetxattr(cString(path), cString(name), value, BigInt(value.length))
  // The kernel's own end with a zero byte.
  return length < 0n ? undefined : value.toString('utf8', 0, Number(length)).replace(/\0$/, '')
}

/** Overlayfs's sign that a file of a lower layer is gone: a character device with number 0:0. */
export function makeWhiteout(path: Uint8Array): void {
  makeNode(path, S_IFCHR)
}

/** A named pipe. Throws with the errno. */
export function makeFifo(path: Uint8Array): void {
  makeNode(path, S_IFIFO | 0o600)
}

function makeNode(path: Uint8Array, mode: number): void {
  const name = Buffer.concat([path, Buffer.alloc(1)])
  const result = libc().syscall(
    mknodatNumber,
    BigInt.asUintN(64, AT_FDCWD),
    addressOf(name),
    BigInt(mode),
    ...([0n, 0n, 0n] as const),
  )
  checkedSize(`mknod of ${Buffer.from(path).toString('utf8')}`, result)
}

/** Gives a file or folder another name, unless something has it: then it throws with EEXIST. */
export function renameNew(from: string, to: string): void {
  const [old, name] = [cString(from), cString(to)]
  const here = BigInt.asUintN(64, AT_FDCWD)
  const places = [here, addressOf(old), here, addressOf(name)] as const
  const result = libc().syscall(renameat2Number, ...places, RENAME_NOREPLACE, 0n)
  checkedSize(`rename of ${from} to ${to}`, result)
}

/** Locks an open file, together with others who do, until it is closed; not if somebody has it alone. */
export function lockShared(fd: number): void {
  const nothing = [0n, 0n, 0n, 0n] as const
  libc().syscall(flockNumber, BigInt(fd), LOCK_SH | LOCK_NB, ...nothing)
}

/**
 * The process whose lock of fcntl(2) on an open file keeps others from locking it alone; undefined if nobody
 * has one, 0 if it is in another pid namespace.
 */
export function lockOwner(fd: number): number | undefined {
  // struct flock: type 2, whence 2, start 8, length 8 (0: to the end), pid 4
  const lock = Buffer.alloc(32)
  lock.writeInt16LE(F_WRLCK)
  checked(`lock of descriptor ${fd}`, libc().fcntl(fd, F_GETLK, addressOf(lock)))
  return lock.readInt16LE() === F_UNLCK ? undefined : Math.max(0, lock.readInt32LE(24))
}

/** All that was written to the file system of an open file is on its disk afterwards. Blocks. */
export function syncFileSystem(fd: number): void {
  checked(`syncfs of descriptor ${fd}`, libc().syncfs(fd))
}

/** Whether the kernel can keep a path inside a folder: openat2 (Linux 5.6), unless it is forbidden. */
export function hasOpenat2(): boolean {
  // A request of no bytes is wrong, and opens nothing.
  return libc().syscall(openat2Number, 0n, 0n, 0n, 0n, 0n, 0n) === -1n && errno() === EINVAL
}
