// A netlink socket: requests go to the kernel, acknowledgements, answers and dumps come back.
//
// The kernel answers a request while it is being sent, and a dump as fast as it is read; so all of
// this is synchronous, and a blocking read with a time limit is no wait. The socket belongs to the
// network namespace in which it was opened.
//
//   request      ->  ACK or error
//   dump         ->  message, message, ... DONE       interrupted (NLM_F_DUMP_INTR): from the start
//   batch        ->  one ACK for each message, or the errors of those that failed
//
// Source: netlink(7), linux/netlink.h.

import { CodedError } from '../../../core/base/error.ts'
import { checked, checkedSize, closeFd, errno, libc, systemError } from '../../native/ffi.ts'
import { EINTR, SO_RCVBUFFORCE, SO_SNDBUFFORCE, SOCK_CLOEXEC, SOL_SOCKET } from '../constants.ts'
import {
  collectDump,
  emptyDump,
  encodeRequest,
  type NetlinkAcknowledgement,
  type NetlinkReply,
  type NetlinkRequest,
  NLM_F_ACK,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  NLMSG_ERROR,
  NLMSG_MIN_TYPE,
  parseAcknowledgement,
  parseReplies,
} from './netlink-message.ts'

/** Families of netlink: addresses and links; netfilter. */
export const NETLINK_ROUTE = 0
export const NETLINK_NETFILTER = 12

const AF_NETLINK = 16
const SOCK_RAW = 3
const SO_RCVTIMEO = 20
const SOL_NETLINK = 270
const NETLINK_CAP_ACK = 10
const NETLINK_EXT_ACK = 11
const NETLINK_GET_STRICT_CHK = 12
/** Answer with the length of a datagram that was longer than the buffer. */
const MSG_TRUNC = 0x20

/** The kernel builds datagrams of at most 32 kB for a dump; an error copies the request. */
const replyBytesMax = 256 * 1024
/** A batch that is longer than this must be cut: the kernel copies it in one piece. */
const batchBytesMax = 8 * 1024 * 1024
/** All messages of a dump: far above any table we read, and no more than memory bears. */
const dumpBytesMax = 256 * 1024 * 1024
/** A dump that never comes out whole meets a table that changes all the time. */
const dumpAttemptsMax = 20
/** The kernel answers at once; a silence of this length is a fault. */
const answerSeconds = 10

/** One buffer for all: each answer is read and copied before the next call. */
let replyBuffer: Buffer | undefined

export class NetlinkSocket {
  readonly #fd: number
  #sequence = 0
  #isClosed = false

  /** Opens one in the thread's present network namespace. Throws unavailable without the family. */
  constructor(family: number) {
    const what = `open of a netlink socket of family ${family}`
    this.#fd = checked(what, libc().socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, family))
    const timeout = Buffer.alloc(16)
    timeout.writeBigInt64LE(BigInt(answerSeconds))
    this.#setOption(SOL_SOCKET, SO_RCVTIMEO, timeout)
    this.#setOption(SOL_SOCKET, SO_RCVBUFFORCE, int32(replyBytesMax * 4))
    this.#setOption(SOL_NETLINK, NETLINK_EXT_ACK, int32(1))
    // An error need not bring the request back; and dumps are filtered by what they are asked for.
    this.#setOption(SOL_NETLINK, NETLINK_CAP_ACK, int32(1))
    this.#setOption(SOL_NETLINK, NETLINK_GET_STRICT_CHK, int32(1))
  }

  #setOption(level: number, name: number, value: Buffer): void {
    // Older kernels lack some; nothing depends on them but words and speed.
    libc().setsockopt(this.#fd, level, name, value, value.length)
  }

  /**
   * Sends one request and waits for its acknowledgement; returns the messages that came before it
   * (a request for one thing brings that thing). Throws the kernel's error, with its own words;
   * `what` says what was tried: "add bridge sk-1".
   */
  request(what: string, request: NetlinkRequest): readonly Buffer[] {
    const flags = request.flags | NLM_F_REQUEST | NLM_F_ACK
    const sequence = this.#send(what, [{ ...request, flags }])
    const bodies: Buffer[] = []
    for (;;) {
      for (const reply of this.#receive(what)) {
        if (reply.sequence !== sequence) continue
        if (reply.type === NLMSG_ERROR) {
          throwUnlessDone(what, parseAcknowledgement(reply))
          return bodies
        }
        if (reply.type >= NLMSG_MIN_TYPE) bodies.push(reply.body)
      }
    }
  }

  /** Asks for a whole table; the bodies of its messages. Repeated while it was interrupted. */
  dump(what: string, request: NetlinkRequest): readonly Buffer[] {
    for (let attempt = 1; attempt <= dumpAttemptsMax; attempt += 1) {
      const bodies = this.#dumpOnce(what, request)
      if (bodies !== undefined) return bodies
    }
    throw new CodedError(
      'unavailable',
      `${what}: changed during each of ${dumpAttemptsMax} readings; try again later`,
    )
  }

  /** Undefined where it was interrupted. */
  #dumpOnce(what: string, request: NetlinkRequest): readonly Buffer[] | undefined {
    const flags = request.flags | NLM_F_REQUEST | NLM_F_DUMP
    const dump = emptyDump(this.#send(what, [{ ...request, flags }]))
    while (dump.end === undefined) {
      collectDump(dump, this.#receive(what))
      if (dump.bytes > dumpBytesMax) {
        throw new CodedError('too-large', `${what}: a table of more than ${dumpBytesMax} bytes`)
      }
    }
    throwUnlessDone(what, dump.end)
    return dump.isInterrupted ? undefined : dump.bodies
  }

  /**
   * Sends messages in one piece and waits until each that asked for it (NLM_F_ACK) has its
   * acknowledgement. Throws the first error, with the words of nameOf for the place of
   * its message; with nftables nothing of the batch has happened then.
   */
  batch(nameOf: (index: number) => string, requests: readonly NetlinkRequest[]): void {
    const what = nameOf(0)
    const first = this.#send(what, requests)
    const waiting = new Set<number>()
    for (const [index, request] of requests.entries()) {
      if ((request.flags & NLM_F_ACK) !== 0) waiting.add(first + index)
    }
    while (waiting.size > 0) {
      for (const reply of this.#receive(what)) {
        const index = reply.sequence - first
        if (reply.type !== NLMSG_ERROR || index < 0 || index >= requests.length) continue
        waiting.delete(reply.sequence)
        throwUnlessDone(nameOf(index), parseAcknowledgement(reply))
      }
    }
  }

  /** Returns the number of the first of them. What an earlier call has left unread goes away. */
  #send(what: string, requests: readonly NetlinkRequest[]): number {
    const first = this.#sequence + 1
    this.#sequence += requests.length
    const bytes = Buffer.concat(
      requests.map((request, index) => encodeRequest(request, first + index)),
    )
    if (bytes.length > batchBytesMax) {
      throw new CodedError(
        'too-large',
        `${what}: ${bytes.length} bytes in one piece, at most ${batchBytesMax}; send it in parts`,
      )
    }
    // The kernel refuses a datagram that is longer than the buffer for sending (200 kB at first).
    if (bytes.length > 100 * 1024)
      this.#setOption(SOL_SOCKET, SO_SNDBUFFORCE, int32(bytes.length * 2))
    checkedSize(what, libc().send(this.#fd, bytes, BigInt(bytes.length), 0))
    return first
  }

  #receive(what: string): readonly NetlinkReply[] {
    replyBuffer ??= Buffer.alloc(replyBytesMax)
    const size = BigInt(replyBuffer.length)
    let received = libc().recv(this.#fd, replyBuffer, size, MSG_TRUNC)
    // A call with a time limit is not taken up again by itself after a signal.
    while (received === -1n && errno() === EINTR) {
      received = libc().recv(this.#fd, replyBuffer, size, MSG_TRUNC)
    }
    const length = checkedSize(what, received)
    if (length > replyBuffer.length) {
      throw new CodedError(
        'too-large',
        `${what}: an answer of ${length} bytes, at most ${replyBuffer.length}`,
      )
    }
    return parseReplies(Buffer.from(replyBuffer.subarray(0, length)))
  }

  /** Safe to call twice. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    closeFd(this.#fd)
  }
}

function throwUnlessDone(what: string, end: NetlinkAcknowledgement): void {
  if (end.errno !== 0) throw systemError(what, end.errno, end.text)
}

function int32(value: number): Buffer {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32LE(value)
  return bytes
}
