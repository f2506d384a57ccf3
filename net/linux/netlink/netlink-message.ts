// Encodes and decodes netlink messages. netlink-socket.ts sends and receives them.
//
//   0      4     6      8     12    16            16+n
//   | len  | type| flags| seq | port| header (n) | attribute | attribute | ...
//                                                  |len u16|type u16|data|pad to 4|
//
// Fields are little-endian, like both supported architectures. Values inside nftables and conntrack
// attributes are in network byte order. The data of a nested attribute is another list of
// attributes.
//
// Source: linux/netlink.h (nlmsghdr, nlattr, nlmsgerr, NLMSGERR_ATTR_*).

import { CodedError } from '../../../core/base/error.ts'

/** An attribute of an outgoing message. Its value is either bytes or nested attributes. */
export interface Attribute {
  readonly type: number
  readonly value: Uint8Array | readonly Attribute[]
}

/** An outgoing message. `header` is the fixed-size structure that the message type requires. */
export interface NetlinkRequest {
  readonly type: number
  readonly flags: number
  readonly header: Uint8Array
  readonly attributes: readonly Attribute[]
}

/** A message from the kernel. `body` contains everything after the netlink header. */
export interface NetlinkReply {
  readonly type: number
  readonly flags: number
  readonly sequence: number
  readonly body: Buffer
}

/** Received attributes, indexed by type. If a type occurs more than once, the last value wins. */
export type Attributes = ReadonlyMap<number, Buffer>

export const NLMSG_ERROR = 2
const NLMSG_DONE = 3
/** Message types below this value are netlink control messages. */
export const NLMSG_MIN_TYPE = 16

export const NLM_F_REQUEST = 0x1
export const NLM_F_ACK = 0x4
/**
 * The table changed during the dump, so the result is inconsistent and the request must be
 * repeated.
 */
const NLM_F_DUMP_INTR = 0x10
export const NLM_F_REPLACE = 0x100
export const NLM_F_EXCL = 0x200
export const NLM_F_CREATE = 0x400
export const NLM_F_APPEND = 0x800
export const NLM_F_DUMP = 0x300
/** Set in an error message that does not include a copy of the request's payload. */
const NLM_F_CAPPED = 0x100
/** Set in an error message that is followed by explanatory attributes. */
const NLM_F_ACK_TLVS = 0x200

const NLMSGERR_ATTR_MSG = 1
const NLA_F_NESTED = 0x8000
/** The two highest bits of a type are flags. */
const attributeTypeMask = 0x3fff
const headerBytes = 16
const attributeHeaderBytes = 4
/** An attribute's length field has 16 bits. */
const attributeBytesMax = 0xffff

export function bytesAttribute(type: number, value: Uint8Array): Attribute {
  return { type, value }
}

export function nested(type: number, attributes: readonly Attribute[]): Attribute {
  return { type, value: attributes }
}

export function u8(type: number, value: number): Attribute {
  return { type, value: Uint8Array.of(value) }
}

export function u32(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(value)
  return { type, value: bytes }
}

/** Builds a 16-bit attribute in network byte order, such as a port. */
export function be16(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16BE(value)
  return { type, value: bytes }
}

/**
 * Builds a 32-bit attribute in network byte order. A negative number is written in two's
 * complement.
 */
export function be32(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(value >>> 0)
  return { type, value: bytes }
}

/** Builds a 64-bit attribute in network byte order. */
export function be64(type: number, value: bigint): Attribute {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64BE(value)
  return { type, value: bytes }
}

/** Builds a string attribute with a terminating zero byte. */
export function text(type: number, value: string): Attribute {
  return { type, value: Buffer.from(`${value}\0`) }
}

/** Encodes one message. Throws `too-large` for an attribute of 64 KiB or more. */
export function encodeRequest(request: NetlinkRequest, sequence: number): Buffer {
  const body = encodeAttributes(request.attributes)
  const header = padded(request.header)
  const message = Buffer.alloc(headerBytes + header.length + body.length)
  message.writeUInt32LE(message.length, 0)
  message.writeUInt16LE(request.type, 4)
  message.writeUInt16LE(request.flags, 6)
  message.writeUInt32LE(sequence, 8)
  message.set(header, headerBytes)
  message.set(body, headerBytes + header.length)
  return message
}

/** Encodes a list of attributes, and pads each attribute to a multiple of four bytes. */
export function encodeAttributes(attributes: readonly Attribute[]): Buffer {
  // All attributes are written into one buffer instead of one buffer each. Speed matters because an
  // nftables map with 1,000 elements has 10,000 attributes.
  const bytes = Buffer.alloc(sizeOf(attributes))
  writeAttributes(bytes, 0, attributes)
  return bytes
}

function sizeOf(attributes: readonly Attribute[]): number {
  let size = 0
  for (const { value } of attributes) {
    const length = value instanceof Uint8Array ? value.length : sizeOf(value)
    size += aligned(attributeHeaderBytes + length)
  }
  return size
}

/** Writes the attributes and returns the offset after them. */
function writeAttributes(bytes: Buffer, start: number, attributes: readonly Attribute[]): number {
  let at = start
  for (const { type, value } of attributes) {
    const inside = at + attributeHeaderBytes
    const isNested = !(value instanceof Uint8Array)
    if (!isNested) bytes.set(value, inside)
    const end = isNested ? writeAttributes(bytes, inside, value) : inside + value.length
    const length = end - at
    if (length > attributeBytesMax) {
      throw new CodedError(
        'too-large',
        `netlink attribute ${type} has ${length} bytes, but the limit is ${attributeBytesMax}; send it in parts`,
      )
    }
    bytes.writeUInt16LE(length, at)
    bytes.writeUInt16LE(isNested ? type | NLA_F_NESTED : type, at + 2)
    at += aligned(length)
  }
  return at
}

function padded(bytes: Uint8Array): Uint8Array {
  if (bytes.length % 4 === 0) return bytes
  const result = Buffer.alloc(aligned(bytes.length))
  result.set(bytes)
  return result
}

function aligned(length: number): number {
  return (length + 3) & ~3
}

/** Splits a datagram into messages. Throws `damaged-data` if a length is out of bounds. */
export function parseReplies(datagram: Buffer): readonly NetlinkReply[] {
  const replies: NetlinkReply[] = []
  for (let at = 0; at < datagram.length; ) {
    const left = datagram.length - at
    const length = left < headerBytes ? 0 : datagram.readUInt32LE(at)
    if (length < headerBytes || length > left) throw damaged('message', { at, length, left })
    replies.push({
      type: datagram.readUInt16LE(at + 4),
      flags: datagram.readUInt16LE(at + 6),
      sequence: datagram.readUInt32LE(at + 8),
      body: datagram.subarray(at + headerBytes, at + length),
    })
    at += aligned(length)
  }
  return replies
}

/** Parses attributes into a map. Throws `damaged-data` if a length is out of bounds. */
export function parseAttributes(bytes: Buffer): Attributes {
  return new Map(parseList(bytes))
}

/**
 * Parses attributes into a list. The list preserves their order, and can contain the same type more
 * than once.
 */
export function parseList(bytes: Buffer): readonly (readonly [number, Buffer])[] {
  const list: (readonly [number, Buffer])[] = []
  for (let at = 0; at < bytes.length; ) {
    const left = bytes.length - at
    const length = left < attributeHeaderBytes ? 0 : bytes.readUInt16LE(at)
    if (length < attributeHeaderBytes || length > left) {
      throw damaged('attribute', { at, length, left })
    }
    const type = bytes.readUInt16LE(at + 2) & attributeTypeMask
    list.push([type, bytes.subarray(at + attributeHeaderBytes, at + length)])
    at += aligned(length)
  }
  return list
}

function damaged(what: string, place: { at: number; length: number; left: number }): CodedError {
  const { at, length, left } = place
  return new CodedError(
    'damaged-data',
    `netlink: the ${what} at ${at} claims ${length} bytes, but ${left} are left`,
  )
}

/** Parses the contents of a nested attribute. Returns an empty map if the attribute is missing. */
export function parseNested(bytes: Buffer | undefined): Attributes {
  return bytes === undefined ? new Map() : parseAttributes(bytes)
}

/** Decodes a zero-terminated string. */
export function parseText(bytes: Buffer): string {
  const end = bytes.indexOf(0)
  return bytes.toString('utf8', 0, end === -1 ? bytes.length : end)
}

/**
 * Reads a 32-bit number in host byte order. Returns undefined if the attribute is missing or too
 * short.
 */
export function readU32(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 4 ? undefined : bytes.readUInt32LE()
}

/**
 * Reads a 16-bit number in network byte order. Returns undefined if the attribute is missing or too
 * short.
 */
export function readBe16(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 2 ? undefined : bytes.readUInt16BE()
}

/**
 * Reads a 32-bit number in network byte order. Returns undefined if the attribute is missing or too
 * short.
 */
export function readBe32(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 4 ? undefined : bytes.readUInt32BE()
}

/**
 * Reads a 64-bit number in network byte order. Returns undefined if the attribute is missing or too
 * short.
 */
export function readBe64(bytes: Buffer | undefined): bigint | undefined {
  return bytes === undefined || bytes.length < 8 ? undefined : bytes.readBigUInt64BE()
}

/**
 * Splits a body into its fixed-size header and its attributes. Throws `damaged-data` if the body is
 * too short.
 */
export function splitBody(body: Buffer, bytes: number): { header: Buffer; attributes: Attributes } {
  if (body.length < bytes) throw damaged('header', { at: 0, length: bytes, left: body.length })
  return { header: body.subarray(0, bytes), attributes: parseAttributes(body.subarray(bytes)) }
}

/**
 * The result of a request: an errno, which is 0 on success, and the kernel's error text if it sent
 * one.
 */
export interface NetlinkAcknowledgement {
  readonly errno: number
  readonly text?: string
}

/**
 * Parses an NLMSG_ERROR or NLMSG_DONE message. NLMSG_DONE reports a failed dump in the same format
 * as NLMSG_ERROR.
 */
export function parseAcknowledgement(reply: NetlinkReply): NetlinkAcknowledgement {
  const { type, flags, body } = reply
  if (body.length < 4) return { errno: 0 }
  const errno = 0 - body.readInt32LE(0)
  const explained = (flags & NLM_F_ACK_TLVS) === 0 ? undefined : explanationOf(body, type, flags)
  return explained === undefined ? { errno } : { errno, text: explained }
}

function explanationOf(body: Buffer, type: number, flags: number): string | undefined {
  // The errno is followed by the request's header, the request's payload and the attributes. The
  // payload is omitted if NLM_F_CAPPED is set.
  let at = 4
  if (type === NLMSG_ERROR) {
    if (body.length < 4 + headerBytes) return undefined
    at += (flags & NLM_F_CAPPED) === 0 ? aligned(body.readUInt32LE(4)) : headerBytes
  }
  if (at >= body.length) return undefined
  const words = parseAttributes(body.subarray(at)).get(NLMSGERR_ATTR_MSG)
  return words === undefined ? undefined : parseText(words)
}

/** The messages of a dump that have been received so far. */
export interface Dump {
  readonly sequence: number
  readonly bodies: Buffer[]
  bytes: number
  /** True if the table changed during the dump, so that entries may be missing or duplicated. */
  isInterrupted: boolean
  /** The final status of the dump, or undefined while more messages are expected. */
  end: NetlinkAcknowledgement | undefined
}

/** Returns the initial state for the dump with this sequence number. */
export function emptyDump(sequence: number): Dump {
  return { sequence, bodies: [], bytes: 0, isInterrupted: false, end: undefined }
}

/** Adds the messages of one datagram to the dump, and ignores replies to other requests. */
export function collectDump(dump: Dump, replies: readonly NetlinkReply[]): void {
  for (const reply of replies) {
    if (reply.sequence !== dump.sequence || dump.end !== undefined) continue
    if ((reply.flags & NLM_F_DUMP_INTR) !== 0) dump.isInterrupted = true
    if (reply.type === NLMSG_ERROR || reply.type === NLMSG_DONE) {
      dump.end = parseAcknowledgement(reply)
    } else if (reply.type >= NLMSG_MIN_TYPE) {
      dump.bodies.push(reply.body)
      dump.bytes += reply.body.length
    }
  }
}
