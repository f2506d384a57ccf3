// Passes descriptors to another process in datagrams of a Unix socket. No call blocks.
//
//   struct msghdr, 64-bit   name 0 | namelen 8 | iov 16 | iovlen 24 | control 32 | controllen 40 | flags 48
//   struct cmsghdr          len u64 | level i32 | type i32 | descriptors, i32 each
//
// Source: unix(7), SCM_RIGHTS; cmsg(3).

import { basename, dirname } from 'node:path'
import { CodedError } from '../../../core/base/error.ts'
import { addressOf, checked, checkedSize, closeFd, cString, errno, libc } from '../../native/ffi.ts'
import {
  AF_UNIX,
  EAGAIN,
  MSG_DONTWAIT,
  MSG_NOSIGNAL,
  O_CLOEXEC,
  SO_SNDBUFFORCE,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOL_SOCKET,
} from '../constants.ts'

const SCM_RIGHTS = 1
const MSG_CMSG_CLOEXEC = 0x4000_0000
/** The kernel accepts at most 253 descriptors in one message. */
const batchMax = 250
/** With this send buffer, about 20,000 messages can wait for their receiver. */
const queueBytes = 8 * 1024 * 1024
const at = { vector: 56, data: 72, control: 80, descriptors: 96 } as const

/** Creates two connected sockets for `sendDescriptors`. Throws `unavailable`. */
export function openDescriptorPair(): { readonly own: number; readonly other: number } {
  const [ends, size] = [Buffer.alloc(8), Buffer.alloc(4)]
  checked('new socket pair', libc().socketpair(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0, ends))
  const pair = { own: ends.readInt32LE(0), other: ends.readInt32LE(4) }
  size.writeInt32LE(queueBytes)
  for (const fd of [pair.own, pair.other])
    libc().setsockopt(fd, SOL_SOCKET, SO_SNDBUFFORCE, size, 4)
  return pair
}

/**
 * Opens a datagram socket that is bound or connected to a path, whose directory may have any length.
 * Only the owner can connect to a bound socket. Connecting throws with ECONNREFUSED if no process has
 * the socket.
 */
export function openPathSocket(call: 'bind' | 'connect', path: string): number {
  const directory = checked(
    `open of ${dirname(path)}`,
    libc().open(cString(dirname(path)), O_CLOEXEC, 0),
  )
  const name = cString(`/proc/self/fd/${directory}/${basename(path)}`)
  const address = Buffer.concat([Buffer.of(AF_UNIX, 0), name])
  const mask = process.umask(0o177)
  let fd: number | undefined
  try {
    fd = checked(`socket for ${path}`, libc().socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0))
    checked(`${call} to ${path}`, libc()[call](fd, address, address.length))
    return fd
  } catch (error) {
    if (fd !== undefined) closeFd(fd)
    throw error
  } finally {
    process.umask(mask)
    closeFd(directory)
  }
}

/** Sends duplicates of the descriptors. Throws with the errno, which is EAGAIN if the queue is full. */
export function sendDescriptors(socket: number, fds: readonly number[]): void {
  for (let from = 0; from < fds.length; from += batchMax) {
    const batch = fds.slice(from, from + batchMax)
    const message = makeMessage(batch.length)
    for (const [index, fd] of batch.entries()) message.writeInt32LE(fd, at.descriptors + 4 * index)
    const sent = libc().sendmsg(socket, message, MSG_DONTWAIT | MSG_NOSIGNAL)
    checkedSize(`sending of ${batch.length} descriptors`, sent)
  }
}

/**
 * Receives the descriptors of one call of `sendDescriptors`, which has sent `count` of them. Returns
 * an empty list if nothing is waiting. Throws `unavailable` if they do not all arrive, as at the limit
 * on open files.
 */
export function receiveDescriptors(socket: number, count: number): readonly number[] {
  const fds: number[] = []
  for (let left = count; left > 0; left -= batchMax) {
    const message = makeMessage(Math.min(left, batchMax))
    if (libc().recvmsg(socket, message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC) < 0n) {
      if (errno() === EAGAIN && left === count) return []
      break
    }
    const hasControl = message.readBigUInt64LE(40) > 0n
    const end = hasControl ? at.control + Number(message.readBigUInt64LE(at.control)) : 0
    for (let next = at.descriptors; next < end; next += 4) fds.push(message.readInt32LE(next))
  }
  if (fds.length === count) return fds
  for (const fd of fds) closeFd(fd)
  throw new CodedError('unavailable', `only ${fds.length} of ${count} descriptors have arrived`)
}

/** Returns a struct msghdr, followed by everything that it points to. The payload is one byte. */
function makeMessage(count: number): Buffer {
  const controlBytes = at.descriptors - at.control + 4 * count
  const message = Buffer.from(new ArrayBuffer(at.control + controlBytes + 8))
  const base = addressOf(message)
  const words = [
    [16, base + BigInt(at.vector)],
    [24, 1n],
    [32, base + BigInt(at.control)],
    [40, BigInt(controlBytes)],
    [at.vector, base + BigInt(at.data)],
    [at.vector + 8, 1n],
    [at.control, BigInt(controlBytes)],
  ] as const
  for (const [offset, word] of words) message.writeBigUInt64LE(word, offset)
  message.writeInt32LE(SOL_SOCKET, at.control + 8)
  message.writeInt32LE(SCM_RIGHTS, at.control + 12)
  return message
}
