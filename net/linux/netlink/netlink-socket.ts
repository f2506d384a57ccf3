// A netlink socket, which sends requests to the kernel and receives acknowledgements, replies and
// dumps.
//
// All calls are synchronous. The kernel handles a request during the send call and produces a dump
// as fast as it is read, so the blocking reads do not actually wait. The socket belongs to the
// network namespace in which it was opened.
//
//   request      ->  ACK or error
//   dump         ->  message, message, ... DONE       restarted if interrupted (NLM_F_DUMP_INTR)
//   batch        ->  one ACK for each message, or errors for the messages that failed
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

/** The netlink families for routing (links, addresses, routes) and for netfilter. */
export const NETLINK_ROUTE = 0
export const NETLINK_NETFILTER = 12

const AF_NETLINK = 16
const SOCK_RAW = 3
const SO_RCVTIMEO = 20
const SOL_NETLINK = 270
const NETLINK_CAP_ACK = 10
const NETLINK_EXT_ACK = 11
const NETLINK_GET_STRICT_CHK = 12
/** Makes recv return the full length of a datagram that is longer than the buffer. */
const MSG_TRUNC = 0x20

/**
 * Datagrams of a dump have at most 32 kB, but an error can be larger because it includes a copy of
 * the request.
 */
const replyBytesMax = 256 * 1024
/**
 * The maximum size of a batch. A longer batch must be split, because the kernel copies each batch
 * as a whole.
 */
const batchBytesMax = 8 * 1024 * 1024
/**
 * The maximum total size of a dump. No real kernel table is nearly this large, so the limit only
 * guards against running out of memory.
 */
const dumpBytesMax = 256 * 1024 * 1024
/**
 * The maximum number of attempts to dump a kernel table. A dump is repeated if the table changes
 * meanwhile, and some tables change constantly.
 */
const dumpAttemptsMax = 20
/** The kernel responds immediately, so reaching this timeout indicates a failure. */
const answerSeconds = 10

/**
 * The receive buffer. All sockets can share it, because each reply is copied out before the next
 * reply is received.
 */
let replyBuffer: Buffer | undefined

export class NetlinkSocket {
  readonly #fd: number
  #sequence = 0
  #isClosed = false

  /**
   * Opens a socket in the thread's current network namespace. Throws `unavailable` if the kernel
   * does not support the netlink family.
   */
  constructor(family: number) {
    const what = `open of a netlink socket of family ${family}`
    this.#fd = checked(what, libc().socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, family))
    const timeout = Buffer.alloc(16)
    timeout.writeBigInt64LE(BigInt(answerSeconds))
    this.#setOption(SOL_SOCKET, SO_RCVTIMEO, timeout)
    this.#setOption(SOL_SOCKET, SO_RCVBUFFORCE, int32(replyBytesMax * 4))
    this.#setOption(SOL_NETLINK, NETLINK_EXT_ACK, int32(1))
    // These options have two effects: the kernel omits the request from error messages, and it
    // applies the filters of dump requests.
    this.#setOption(SOL_NETLINK, NETLINK_CAP_ACK, int32(1))
    this.#setOption(SOL_NETLINK, NETLINK_GET_STRICT_CHK, int32(1))
  }

  #setOption(level: number, name: number, value: Buffer): void {
    // Failures are ignored. Older kernels lack some options, which affects only error texts and
    // speed.
    libc().setsockopt(this.#fd, level, name, value, value.length)
  }

  /**
   * Sends a request, waits for its acknowledgement, and returns the bodies of the replies that
   * preceded it. Throws the kernel's error. `what` describes the operation for the error message,
   * for example "add bridge sk-1".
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

  /** Dumps a table and returns the message bodies. An interrupted dump is repeated. */
  dump(what: string, request: NetlinkRequest): readonly Buffer[] {
    for (let attempt = 1; attempt <= dumpAttemptsMax; attempt += 1) {
      const bodies = this.#dumpOnce(what, request)
      if (bodies !== undefined) return bodies
    }
    throw new CodedError(
      'unavailable',
      `${what}: the table changed during each of ${dumpAttemptsMax} attempts to read it; try again later`,
    )
  }

  /** Returns undefined if the dump was interrupted. */
  #dumpOnce(what: string, request: NetlinkRequest): readonly Buffer[] | undefined {
    const flags = request.flags | NLM_F_REQUEST | NLM_F_DUMP
    const dump = emptyDump(this.#send(what, [{ ...request, flags }]))
    while (dump.end === undefined) {
      collectDump(dump, this.#receive(what))
      if (dump.bytes > dumpBytesMax) {
        throw new CodedError(
          'too-large',
          `${what}: the table exceeds the limit of ${dumpBytesMax} bytes`,
        )
      }
    }
    throwUnlessDone(what, dump.end)
    return dump.isInterrupted ? undefined : dump.bodies
  }

  /**
   * Sends the messages in one datagram, and waits for the acknowledgement of each message that has
   * NLM_F_ACK. Throws the first error. To describe the failed message in that error, it calls
   * `nameOf` with the message's index. A failed nftables batch changes nothing.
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

  /**
   * Sends the requests and returns the first sequence number. Callers use it to skip unread replies
   * to earlier requests.
   */
  #send(what: string, requests: readonly NetlinkRequest[]): number {
    const first = this.#sequence + 1
    this.#sequence += requests.length
    const bytes = Buffer.concat(
      requests.map((request, index) => encodeRequest(request, first + index)),
    )
    if (bytes.length > batchBytesMax) {
      throw new CodedError(
        'too-large',
        `${what}: the batch has ${bytes.length} bytes, but the limit is ${batchBytesMax}; send it in parts`,
      )
    }
    // Enlarge the send buffer for a large datagram, because the kernel rejects a datagram that
    // exceeds the buffer. The default buffer size is 200 kB.
    if (bytes.length > 100 * 1024)
      this.#setOption(SOL_SOCKET, SO_SNDBUFFORCE, int32(bytes.length * 2))
    checkedSize(what, libc().send(this.#fd, bytes, BigInt(bytes.length), 0))
    return first
  }

  #receive(what: string): readonly NetlinkReply[] {
    replyBuffer ??= Buffer.alloc(replyBytesMax)
    const size = BigInt(replyBuffer.length)
    let received = libc().recv(this.#fd, replyBuffer, size, MSG_TRUNC)
    // If a signal interrupts a call that has a timeout, the kernel does not restart the call, so
    // this loop retries it.
    while (received === -1n && errno() === EINTR) {
      received = libc().recv(this.#fd, replyBuffer, size, MSG_TRUNC)
    }
    const length = checkedSize(what, received)
    if (length > replyBuffer.length) {
      throw new CodedError(
        'too-large',
        `${what}: the reply has ${length} bytes, but the limit is ${replyBuffer.length}`,
      )
    }
    return parseReplies(Buffer.from(replyBuffer.subarray(0, length)))
  }

  /** Closes the socket. It is safe to call this twice. */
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
