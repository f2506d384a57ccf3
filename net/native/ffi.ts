// The door to the C library: the only file that knows node:ffi.
//
// Node carries libffi; with it we call libc in our own process, at 0.2 us a call and without a
// compiler. Each call blocks the thread that makes it, there are no structs (a Buffer and offsets
// instead) and no variadic functions (those with fixed arity are called as such, which the ABIs of
// x86-64 and arm64 Linux allow). fork() must never be called: V8's heap does not come along.
//
// node:ffi costs 2 ms and some memory to load, so it is loaded when first asked for, once a thread.

import type {
  CallbackFunctionFromSignature,
  DynamicLibraryResult,
  FunctionDefinitions,
  FunctionSignature,
} from 'node:ffi'
import { getSystemErrorName } from 'node:util'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { systemWords } from '../../core/base/system-faults.ts'

/**
 * The functions that we call, by their C names. `int32` is a number on both sides; `int64`,
 * `uint64` and `pointer` are bigint. A pointer argument also takes a Buffer, which must then be kept
 * alive by the caller for as long as the kernel may use it.
 */
const signatures = {
  __errno_location: { arguments: [], return: 'pointer' },
  adjtimex: { arguments: ['pointer'], return: 'int32' },
  getpriority: { arguments: ['int32', 'uint32'], return: 'int32' },
  setpriority: { arguments: ['int32', 'uint32', 'int32'], return: 'int32' },
  sched_getscheduler: { arguments: ['int32'], return: 'int32' },
  sched_setscheduler: { arguments: ['int32', 'int32', 'pointer'], return: 'int32' },
  sigprocmask: { arguments: ['int32', 'pointer', 'pointer'], return: 'int32' },
  malloc_trim: { arguments: ['uint64'], return: 'int32' },
  open: { arguments: ['pointer', 'int32', 'uint32'], return: 'int32' },
  close: { arguments: ['int32'], return: 'int32' },
  read: { arguments: ['int32', 'pointer', 'uint64'], return: 'int64' },
  write: { arguments: ['int32', 'pointer', 'uint64'], return: 'int64' },
  ioctl: { arguments: ['int32', 'uint64', 'pointer'], return: 'int32' },
  unshare: { arguments: ['int32'], return: 'int32' },
  setns: { arguments: ['int32', 'int32'], return: 'int32' },
  socket: { arguments: ['int32', 'int32', 'int32'], return: 'int32' },
  bind: { arguments: ['int32', 'pointer', 'uint32'], return: 'int32' },
  listen: { arguments: ['int32', 'int32'], return: 'int32' },
  connect: { arguments: ['int32', 'pointer', 'uint32'], return: 'int32' },
  getsockname: { arguments: ['int32', 'pointer', 'pointer'], return: 'int32' },
  getpeername: { arguments: ['int32', 'pointer', 'pointer'], return: 'int32' },
  getsockopt: { arguments: ['int32', 'int32', 'int32', 'pointer', 'pointer'], return: 'int32' },
  send: { arguments: ['int32', 'pointer', 'uint64', 'int32'], return: 'int64' },
  recv: { arguments: ['int32', 'pointer', 'uint64', 'int32'], return: 'int64' },
  mount: { arguments: ['pointer', 'pointer', 'pointer', 'uint64', 'pointer'], return: 'int32' },
  umount2: { arguments: ['pointer', 'int32'], return: 'int32' },
  setsockopt: { arguments: ['int32', 'int32', 'int32', 'pointer', 'uint32'], return: 'int32' },
  madvise: { arguments: ['pointer', 'uint64', 'int32'], return: 'int32' },
  accept4: { arguments: ['int32', 'pointer', 'pointer', 'int32'], return: 'int32' },
  dup: { arguments: ['int32'], return: 'int32' },
  fcntl: { arguments: ['int32', 'int32', 'uint64'], return: 'int32' },
  timerfd_create: { arguments: ['int32', 'int32'], return: 'int32' },
  eventfd: { arguments: ['uint32', 'int32'], return: 'int32' },
  pipe2: { arguments: ['pointer', 'int32'], return: 'int32' },
  lgetxattr: { arguments: ['pointer', 'pointer', 'pointer', 'uint64'], return: 'int64' },
  mkfifo: { arguments: ['pointer', 'uint32'], return: 'int32' },
  socketpair: { arguments: ['int32', 'int32', 'int32', 'pointer'], return: 'int32' },
  memfd_create: { arguments: ['pointer', 'uint32'], return: 'int32' },
  waitpid: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  posix_spawn: {
    arguments: ['pointer', 'pointer', 'pointer', 'pointer', 'pointer', 'pointer'],
    return: 'int32',
  },
  posix_spawn_file_actions_init: { arguments: ['pointer'], return: 'int32' },
  posix_spawn_file_actions_adddup2: { arguments: ['pointer', 'int32', 'int32'], return: 'int32' },
  posix_spawn_file_actions_destroy: { arguments: ['pointer'], return: 'int32' },
  fsetxattr: { arguments: ['int32', 'pointer', 'pointer', 'uint64', 'int32'], return: 'int32' },
  syncfs: { arguments: ['int32'], return: 'int32' },
  prctl: { arguments: ['int32', 'uint64', 'uint64', 'uint64', 'uint64'], return: 'int32' },
  prlimit: { arguments: ['int32', 'int32', 'pointer', 'pointer'], return: 'int32' },
  // For calls that older versions of libc have no function for. Pointers by addressOf.
  syscall: {
    arguments: ['int64', 'uint64', 'uint64', 'uint64', 'uint64', 'uint64', 'uint64'],
    return: 'int64',
  },
} as const

/**
 * What a thread that moves packets calls for each of them: sizes as plain numbers, which are cheaper
 * than bigints (all of ours fit 31 bits), and OpenSSL, which Node exports. Loaded apart, since only
 * such threads need it.
 */
const fastSignatures = {
  read: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  write: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  writev: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  recv: { arguments: ['int32', 'pointer', 'int32', 'int32'], return: 'int32' },
  send: { arguments: ['int32', 'pointer', 'int32', 'int32'], return: 'int32' },
  sendmsg: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  recvmmsg: { arguments: ['int32', 'pointer', 'int32', 'int32', 'pointer'], return: 'int32' },
  sendto: {
    arguments: ['int32', 'pointer', 'int32', 'int32', 'pointer', 'int32'],
    return: 'int32',
  },
  socket: { arguments: ['int32', 'int32', 'int32'], return: 'int32' },
  setsockopt: { arguments: ['int32', 'int32', 'int32', 'pointer', 'int32'], return: 'int32' },
  bind: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  connect: { arguments: ['int32', 'pointer', 'int32'], return: 'int32' },
  accept4: { arguments: ['int32', 'pointer', 'pointer', 'int32'], return: 'int32' },
  shutdown: { arguments: ['int32', 'int32'], return: 'int32' },
  close: { arguments: ['int32'], return: 'int32' },
  pipe2: { arguments: ['pointer', 'int32'], return: 'int32' },
  twalk: { arguments: ['pointer', 'pointer'], return: 'void' },
  mmap: {
    arguments: ['pointer', 'int32', 'int32', 'int32', 'int32', 'int32'],
    return: 'pointer',
  },
  mprotect: { arguments: ['pointer', 'int32', 'int32'], return: 'int32' },
  memcpy: { arguments: ['pointer', 'pointer', 'int32'], return: 'pointer' },
  splice: {
    arguments: ['int32', 'pointer', 'int32', 'pointer', 'int32', 'int32'],
    return: 'int32',
  },
  timerfd_settime: { arguments: ['int32', 'int32', 'pointer', 'pointer'], return: 'int32' },
  epoll_create1: { arguments: ['int32'], return: 'int32' },
  epoll_ctl: { arguments: ['int32', 'int32', 'int32', 'pointer'], return: 'int32' },
  epoll_wait: { arguments: ['int32', 'pointer', 'int32', 'int32'], return: 'int32' },
  EVP_CIPHER_CTX_new: { arguments: [], return: 'pointer' },
  EVP_CIPHER_CTX_free: { arguments: ['pointer'], return: 'void' },
  EVP_CIPHER_CTX_ctrl: { arguments: ['pointer', 'int32', 'int32', 'pointer'], return: 'int32' },
  EVP_aes_256_gcm: { arguments: [], return: 'pointer' },
  EVP_chacha20_poly1305: { arguments: [], return: 'pointer' },
  EVP_CipherInit_ex: {
    arguments: ['pointer', 'pointer', 'pointer', 'pointer', 'pointer', 'int32'],
    return: 'int32',
  },
  EVP_EncryptUpdate: {
    arguments: ['pointer', 'pointer', 'pointer', 'pointer', 'int32'],
    return: 'int32',
  },
  EVP_DecryptUpdate: {
    arguments: ['pointer', 'pointer', 'pointer', 'pointer', 'int32'],
    return: 'int32',
  },
  EVP_EncryptFinal_ex: { arguments: ['pointer', 'pointer', 'pointer'], return: 'int32' },
  EVP_DecryptFinal_ex: { arguments: ['pointer', 'pointer', 'pointer'], return: 'int32' },
} as const

/** Of libuv, which Node exports too: the loop that this thread's timers and sockets live by. */
const loopSignatures = {
  uv_poll_init: { arguments: ['pointer', 'pointer', 'int32'], return: 'int32' },
  uv_poll_start: { arguments: ['pointer', 'int32', 'pointer'], return: 'int32' },
  uv_poll_stop: { arguments: ['pointer'], return: 'int32' },
  uv_unref: { arguments: ['pointer'], return: 'void' },
} as const

const PROT_READ = 1
const PROT_WRITE = 2
const PROT_EXEC = 4
const MAP_PRIVATE_ANONYMOUS = 0x22
const MAP_FAILED = 2n ** 64n - 1n

/** At least sizeof(uv_poll_t), which is 160 on 64-bit Linux. */
const pollHandleBytes = 512
const UV_READABLE = 1
/** libuv and libffi look at these for as long as the thread lives. */
const kept: unknown[] = []

type Ffi = typeof import('node:ffi')
type Functions = DynamicLibraryResult<typeof signatures>['functions']
export type FastFunctions = DynamicLibraryResult<typeof fastSignatures>['functions']
export type NativeMemory = Pick<
  Ffi,
  | 'toBuffer'
  | 'toString'
  | 'exportBuffer'
  | `${'get' | 'set'}${'Uint8' | 'Int32' | 'Uint32' | 'Uint64'}`
>
export type FastName = keyof typeof fastSignatures

interface Door {
  readonly ffi: Ffi
  readonly functions: Functions
  readonly errnoAddress: bigint
}

let door: Door | undefined
let fastFunctions: FastFunctions | undefined

/** The functions of the table, ready to be called. Throws unavailable where Node has no ffi. */
export function libc(): Functions {
  return open().functions
}

/** The functions of the fast table. Throws unavailable where Node has no ffi. */
export function fastLibc(): FastFunctions {
  fastFunctions ??= open().ffi.dlopen(null, fastSignatures).functions
  return fastFunctions
}

/** Where the functions of the fast table are, as plain numbers. */
export function fastAddresses(): Record<FastName, number> {
  const rows = Object.entries(fastLibc()).map(([name, call]) => [name, Number(call.pointer)])
  return Object.fromEntries(rows) as Record<FastName, number>
}

/**
 * Functions of a library that Node exports, for a file that keeps its own table of them. Each has its address as
 * `pointer`, for a syscall batch. Throws unavailable where Node has no ffi.
 */
export function bindFunctions<const Table extends FunctionDefinitions>(
  table: Table,
): DynamicLibraryResult<Table>['functions'] {
  return open().ffi.dlopen(null, table).functions
}

/**
 * The address under which C calls `act`, on this thread and for as long as that lives. It must not throw. If it uses the
 * syscall batch, what calls it must not: a batch cannot be entered twice.
 */
export function registerCallback<const Signature extends FunctionSignature>(
  signature: Signature,
  act: CallbackFunctionFromSignature<Signature>,
): bigint {
  const { lib } = open().ffi.dlopen(null, {})
  kept.push(lib, act)
  return lib.registerCallback(signature, act)
}

/** Reads and writes memory that a library owns. Nothing checks an address. */
export function nativeMemory(): NativeMemory {
  return open().ffi
}

/**
 * Places machine code where it can run and no longer be written, for good; its address. Throws
 * unavailable where the system allows no such memory.
 */
export function loadCode(code: Uint8Array): bigint {
  const calls = fastLibc()
  const at = calls.mmap(null, code.length, PROT_READ | PROT_WRITE, MAP_PRIVATE_ANONYMOUS, -1, 0)
  if (at === MAP_FAILED) throw systemError(`mmap of ${code.length} bytes`, errno())
  calls.memcpy(at, code, code.length)
  checked('mprotect of code', calls.mprotect(at, code.length, PROT_READ | PROT_EXEC))
  return at
}

/**
 * Calls back from this thread's event loop whenever the descriptor can be read; for good: it is for
 * descriptors that live as long as the thread. It does not keep the process alive. Node does not
 * know of these calls: what they resolve or put off to the next tick waits until Node's next own
 * event, so use setImmediate for that. Throws unavailable.
 */
export function watchForGood(fd: number, onReadable: () => void): Watch {
  const { ffi } = open()
  const { functions, lib } = ffi.dlopen(null, loopSignatures)
  const handle = Buffer.from(new ArrayBuffer(pollHandleBytes))
  const callback = lib.registerCallback(
    { arguments: ['pointer', 'int32', 'int32'], return: 'void' },
    () => onReadable(),
  )
  kept.push(handle, callback, lib)
  const initial = functions.uv_poll_init(ffi.getCurrentEventLoop(), handle, fd)
  if (initial !== 0) throw systemError(`watch of descriptor ${fd}`, -initial)
  const watch = {
    start: () => void functions.uv_poll_start(handle, UV_READABLE, callback),
    stop: () => void functions.uv_poll_stop(handle),
  }
  watch.start()
  functions.uv_unref(handle)
  // Node turns the loop once more at its end, when nothing of ours can be called: that would be a crash.
  process.once('exit', watch.stop)
  return watch
}

/** Stopped, a descriptor wakes nobody. It begins started. */
export interface Watch {
  readonly start: () => void
  readonly stop: () => void
}

/** Where the bytes lie, for structures that point to them. Keep the bytes for as long. */
export function addressOf(bytes: ArrayBuffer | Uint8Array): bigint {
  return open().ffi.getRawPointer(bytes)
}

/** The errno that the last failed call on this thread has left. Ask before the next call. */
export function errno(): number {
  const { ffi, errnoAddress } = open()
  return ffi.getInt32(errnoAddress, 0)
}

/**
 * Returns the result of a call unless it is -1; then throws the error of the errno (systemError).
 * `what` says what was tried, with its values: "madvise of 4096 bytes at 0x7f00".
 */
export function checked(what: string, result: number): number {
  if (result === -1) throw systemError(what, errno())
  return result
}

/** The same for calls that return a size, which is a bigint in the table. */
export function checkedSize(what: string, result: bigint): number {
  if (result === -1n) throw systemError(what, errno())
  return Number(result)
}

/** The kernel cannot do it here at all, or not for us; what else fails is a fault of the call. */
const unavailableErrors: ReadonlySet<string> = new Set([
  ...['ENOSYS', 'ENOTSUP', 'EPROTONOSUPPORT', 'EAFNOSUPPORT', 'ESOCKTNOSUPPORT'],
  ...['EPERM', 'ENOMEM', 'ENOBUFS', 'ENFILE', 'EMFILE', 'ENOSPC'],
])

/** What to do about an error that has nothing to do with the values. */
const remedies: Readonly<Record<string, string>> = {
  EPERM: 'run as root, or with CAP_NET_ADMIN; mounts and namespaces need CAP_SYS_ADMIN',
  EMFILE: 'raise the limit of open files',
}

/**
 * The error of a failed system call: unavailable where the kernel cannot do such a thing (or not
 * any more of it, or not for us), else internal. detail has `errno`, `name`
 * (EEXIST), and `text` where the kernel says more (netlink's extended acknowledgement).
 */
export function systemError(what: string, number: number, text?: string): CodedError {
  const name = getSystemErrorName(-number)
  const code = unavailableErrors.has(name) ? 'unavailable' : 'internal'
  const more = [
    ...(text === undefined ? [] : [text]),
    ...(remedies[name] === undefined ? [] : [remedies[name]]),
  ].join('; ')
  const words = systemWords(name) ?? name
  const message = more === '' ? `${what}: ${words}` : `${what}: ${words} (${more})`
  const detail = { errno: number, name, ...defined({ text }) }
  return new CodedError(code, message, { detail })
}

/** True for the error of a system call that failed with one of the names. */
export function hasErrno(error: unknown, ...names: readonly string[]): error is CodedError {
  return error instanceof CodedError && names.some((name) => error.detail['name'] === name)
}

/**
 * Text with its end mark, as C functions take it. Throws invalid-argument for a text that would end
 * earlier.
 */
export function cString(text: string): Buffer {
  if (text.includes('\0')) throw new CodedError('invalid-argument', 'a path has no zero byte')
  return Buffer.from(`${text}\0`)
}

/** Closes a descriptor. Throws internal with EBADF for one that is not open. */
export function closeFd(fd: number): void {
  checked(`close of descriptor ${fd}`, libc().close(fd))
}

/** Advice of madvise: these pages are not needed now; a file's come back when they are touched. */
export const MADV_DONTNEED = 4

function open(): Door {
  door ??= openDoor()
  return door
}

function openDoor(): Door {
  const ffi = process.getBuiltinModule('node:ffi')
  if (ffi === undefined) {
    throw new CodedError('unavailable', `this Node (${process.version}) has no node:ffi; use 26.10`)
  }
  // A null path means this program itself: libc, and whatever else Node exports (OpenSSL, libuv).
  const { functions } = ffi.dlopen(null, signatures)
  // The address belongs to the thread, and so does this module.
  return { ffi, functions, errnoAddress: functions.__errno_location() }
}
