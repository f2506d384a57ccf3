// Binds the functions of the C library. This is the only file that uses node:ffi.
//
// Node includes libffi, so libc can be called in this process, at 0.2 us per call and without a
// compiler. Each call blocks its thread. Structures are passed as Buffers. Variadic functions are
// declared with a fixed number of arguments, which the Linux ABIs for x86-64 and arm64 allow. Never
// call fork(), because V8's heap does not survive it.
//
// Loading node:ffi takes 2 ms and some memory, so each thread loads it on first use.

import type {
  CallbackFunctionFromSignature,
  DynamicLibraryResult,
  FunctionDefinitions,
  FunctionSignature,
} from 'node:ffi'
import { getSystemErrorName } from 'node:util'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import { describeErrorCode } from '../../core/base/system-faults.ts'

/**
 * The libc functions, by their C names. `int32` values are numbers, and `int64`, `uint64` and
 * `pointer` values are bigints. A pointer argument also accepts a Buffer, which the caller must
 * keep alive as long as the kernel may use it.
 */
const signatures = {
  __errno_location: { arguments: [], return: 'pointer' },
  adjtimex: { arguments: ['pointer'], return: 'int32' },
  execve: { arguments: ['pointer', 'pointer', 'pointer'], return: 'int32' },
  signal: { arguments: ['int32', 'pointer'], return: 'pointer' },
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
  recvmsg: { arguments: ['int32', 'pointer', 'int32'], return: 'int64' },
  sendmsg: { arguments: ['int32', 'pointer', 'int32'], return: 'int64' },
  capget: { arguments: ['pointer', 'pointer'], return: 'int32' },
  capset: { arguments: ['pointer', 'pointer'], return: 'int32' },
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
  socketpair: { arguments: ['int32', 'int32', 'int32', 'pointer'], return: 'int32' },
  memfd_create: { arguments: ['pointer', 'uint32'], return: 'int32' },
  alarm: { arguments: ['uint32'], return: 'uint32' },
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
  personality: { arguments: ['uint64'], return: 'int32' },
  prctl: { arguments: ['int32', 'uint64', 'uint64', 'uint64', 'uint64'], return: 'int32' },
  prlimit: { arguments: ['int32', 'int32', 'pointer', 'pointer'], return: 'int32' },
  // Used for the system calls that older versions of libc do not wrap. Pass pointers with
  // `addressOf`.
  syscall: {
    arguments: ['int64', 'uint64', 'uint64', 'uint64', 'uint64', 'uint64', 'uint64'],
    return: 'int64',
  },
} as const

/**
 * The C functions that are called for every packet. They include the OpenSSL functions that Node
 * exports. Sizes are passed as plain numbers, because numbers are cheaper than bigints and all
 * sizes fit into 31 bits. These functions are bound separately from the other libc functions,
 * because only some threads need them.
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

/**
 * The libuv functions, which Node also exports, for adding descriptors to this thread's event loop.
 */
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
/**
 * Keeps references to the objects that libuv and libffi use, so that these objects are not
 * garbage-collected while the thread exists.
 */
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

interface LoadedFfi {
  readonly ffi: Ffi
  readonly functions: Functions
  readonly errnoAddress: bigint
}

let loadedFfi: LoadedFfi | undefined
let fastFunctions: FastFunctions | undefined

/** Returns the bound libc functions. Throws `unavailable` if Node lacks node:ffi. */
export function libc(): Functions {
  return open().functions
}

/** Returns the bound functions of `fastSignatures`. Throws `unavailable` if Node lacks node:ffi. */
export function fastLibc(): FastFunctions {
  fastFunctions ??= open().ffi.dlopen(null, fastSignatures).functions
  return fastFunctions
}

/** Returns the addresses of the functions of `fastSignatures` as plain numbers. */
export function fastAddresses(): Record<FastName, number> {
  const rows = Object.entries(fastLibc()).map(([name, call]) => [name, Number(call.pointer)])
  return Object.fromEntries(rows) as Record<FastName, number>
}

/**
 * Binds the C functions that the caller has declared. They must belong to a library that Node
 * exports. Each function's `pointer` property holds its address, which is needed to call the
 * function in a syscall batch. Throws `unavailable` if Node lacks node:ffi.
 */
export function bindFunctions<const Table extends FunctionDefinitions>(
  table: Table,
): DynamicLibraryResult<Table>['functions'] {
  return open().ffi.dlopen(null, table).functions
}

/**
 * Returns a C function pointer for `act`. The pointer is valid only on this thread, for the
 * thread's lifetime. `act` must not throw. The syscall batch is not reentrant. If `act` uses the
 * batch, do not also use the batch to call the C function that invokes `act`.
 */
export function registerCallback<const Signature extends FunctionSignature>(
  signature: Signature,
  act: CallbackFunctionFromSignature<Signature>,
): bigint {
  const { lib } = open().ffi.dlopen(null, {})
  kept.push(lib, act)
  return lib.registerCallback(signature, act)
}

/** Returns functions that read and write memory that a library owns. Addresses are not checked. */
export function nativeMemory(): NativeMemory {
  return open().ffi
}

/**
 * Copies machine code into permanent, read-only executable memory and returns its address. Throws
 * `unavailable` if the system forbids such memory.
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
 * Calls `onReadable` from this thread's event loop whenever the descriptor is readable. The
 * descriptor must stay open until the watch is closed, but it does not keep the process alive.
 * Throws `unavailable`.
 *
 * Node does not know about these callbacks. If a callback resolves a promise or calls `nextTick`,
 * that work waits until Node handles its next event. Use setImmediate for such work.
 */
export function watchPermanently(fd: number, onReadable: () => void): Watch {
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
    close: () => {
      watch.stop()
      process.off('exit', watch.stop)
    },
  }
  watch.start()
  functions.uv_unref(handle)
  // Watching stops on exit. Node runs the event loop once more during exit, and a call into
  // JavaScript at that point would crash the process.
  process.once('exit', watch.stop)
  return watch
}

/**
 * Pauses and resumes the watching of a descriptor. A new watch is active without a call to `start`.
 */
export interface Watch {
  readonly start: () => void
  readonly stop: () => void
  /** Stops for good. The memory of the watch is not freed. */
  readonly close: () => void
}

/**
 * Returns the address of the bytes, for use in a C structure. The caller must keep the bytes alive
 * while the address is in use.
 */
export function addressOf(bytes: ArrayBuffer | Uint8Array): bigint {
  return open().ffi.getRawPointer(bytes)
}

/** Returns the errno of this thread's last failed call. Read it before making another call. */
export function errno(): number {
  const { ffi, errnoAddress } = open()
  return ffi.getInt32(errnoAddress, 0)
}

/** EINTR, EAGAIN and ETIMEDOUT, which a wait for a futex can leave in errno. */
const futexErrnos: ReadonlySet<number> = new Set([4, 11, 110])

/**
 * Returns the result of a call, or its negated errno. V8 may wait for its other threads before `errno`
 * is read, which rarely overwrites it, so a call that seems to fail like such a wait is repeated. Use
 * this for frequent calls whose failures are expected and have no effect.
 */
export function resultOrErrno(call: () => number | bigint): number {
  for (let attempt = 1; ; attempt++) {
    const result = call()
    if (result >= 0) return Number(result)
    const number = errno()
    if (attempt === 3 || !futexErrnos.has(number)) return -number
  }
}

/**
 * Returns the result of a call, or throws the `systemError` for errno if the result is -1. `what`
 * describes the operation and its values, for example "madvise of 4096 bytes at 0x7f00".
 */
export function checked(what: string, result: number): number {
  if (result === -1) throw systemError(what, errno())
  return result
}

/** Like `checked`, for calls that return a size as a bigint. */
export function checkedSize(what: string, result: bigint): number {
  if (result === -1n) throw systemError(what, errno())
  return Number(result)
}

/**
 * The errno values that mean a missing feature, privilege or resource. All other values are treated
 * as internal errors.
 */
const unavailableErrors: ReadonlySet<string> = new Set([
  ...['ENOSYS', 'ENOTSUP', 'EPROTONOSUPPORT', 'EAFNOSUPPORT', 'ESOCKTNOSUPPORT'],
  ...['EPERM', 'ENOMEM', 'ENOBUFS', 'ENFILE', 'EMFILE', 'ENOSPC'],
])

/** Suggested fixes for errors that do not depend on the call's arguments. */
const remedies: Readonly<Record<string, string>> = {
  EPERM: 'run as root, or with CAP_NET_ADMIN; mounts and namespaces need CAP_SYS_ADMIN',
  EMFILE: 'raise the limit of open files',
}

/**
 * Creates the error for a failed system call. The error code is `unavailable` for a missing
 * feature, privilege or resource, and `internal` otherwise. `detail` contains `errno` and its
 * `name` (such as EEXIST). If the kernel sent a netlink extended acknowledgement, `detail` also
 * contains its `text`.
 */
export function systemError(what: string, number: number, text?: string): CodedError {
  const name = getSystemErrorName(-number)
  const code = unavailableErrors.has(name) ? 'unavailable' : 'internal'
  const more = [
    ...(text === undefined ? [] : [text]),
    ...(remedies[name] === undefined ? [] : [remedies[name]]),
  ].join('; ')
  const words = describeErrorCode(name) ?? name
  const message = more === '' ? `${what}: ${words}` : `${what}: ${words} (${more})`
  const detail = { errno: number, name, ...defined({ text }) }
  return new CodedError(code, message, { detail })
}

/**
 * Reports whether the error comes from a system call that failed with one of the errno values in
 * `names`.
 */
export function hasErrno(error: unknown, ...names: readonly string[]): error is CodedError {
  return error instanceof CodedError && names.some((name) => error.detail['name'] === name)
}

/**
 * Converts text to a zero-terminated C string. Throws `invalid-argument` if the text contains a
 * zero byte.
 */
export function cString(text: string): Buffer {
  if (text.includes('\0'))
    throw new CodedError('invalid-argument', 'a path must not contain a zero byte')
  return Buffer.from(`${text}\0`)
}

/**
 * Closes a descriptor. If the descriptor is not open, throws an `internal` error whose errno is
 * EBADF.
 */
export function closeFd(fd: number): void {
  checked(`close of descriptor ${fd}`, libc().close(fd))
}

/**
 * The madvise(2) advice that tells the kernel that the pages are not needed now. File-backed pages
 * are reloaded on the next access.
 */
export const MADV_DONTNEED = 4

function open(): LoadedFfi {
  loadedFfi ??= loadFfi()
  return loadedFfi
}

function loadFfi(): LoadedFfi {
  const ffi = process.getBuiltinModule('node:ffi')
  if (ffi === undefined) {
    throw new CodedError(
      'unavailable',
      `this Node (${process.version}) does not provide node:ffi; use Node 26.10`,
    )
  }
  // A null path means this program itself: libc, and whatever else Node exports (OpenSSL, libuv).
  const { functions } = ffi.dlopen(null, signatures)
  // Each thread has its own errno. The address of errno can be cached here, because each thread
  // also has its own instance of this module.
  return { ffi, functions, errnoAddress: functions.__errno_location() }
}
