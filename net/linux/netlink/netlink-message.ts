// Netlink messages as bytes: what goes to the kernel and what comes back. Pure; sockets are next
// door, in netlink-socket.ts.
//
//   0      4     6      8     12    16            16+n
//   | len  | type| flags| seq | port| header (n) | attribute | attribute | ...
//                                                  |len u16|type u16|data|pad to 4|
//
// All of it little-endian, as both our machines are; values inside nftables' and conntrack's
// attributes are in network order. A nested attribute's data is attributes again.
//
// Source: linux/netlink.h (nlmsghdr, nlattr, nlmsgerr, NLMSGERR_ATTR_*).

import { CodedError } from '../../../core/base/error.ts'

/** One attribute of a message to be sent: its number and its bytes, or the attributes in it. */
export interface Attribute {
  readonly type: number
  readonly value: Uint8Array | readonly Attribute[]
}

/** A message to be sent. `header` is the fixed part that its type asks for. */
export interface NetlinkRequest {
  readonly type: number
  readonly flags: number
  readonly header: Uint8Array
  readonly attributes: readonly Attribute[]
}

/** A message of the kernel; `body` is all after the netlink header. */
export interface NetlinkReply {
  readonly type: number
  readonly flags: number
  readonly sequence: number
  readonly body: Buffer
}

/** Attributes that came, by number; of one that came more than once the last. */
export type Attributes = ReadonlyMap<number, Buffer>

export const NLMSG_ERROR = 2
const NLMSG_DONE = 3
/** Message types below this are netlink's own. */
export const NLMSG_MIN_TYPE = 16

export const NLM_F_REQUEST = 0x1
export const NLM_F_ACK = 0x4
/** The dump is inconsistent: something changed while it ran. Ask again. */
const NLM_F_DUMP_INTR = 0x10
export const NLM_F_REPLACE = 0x100
export const NLM_F_EXCL = 0x200
export const NLM_F_CREATE = 0x400
export const NLM_F_APPEND = 0x800
export const NLM_F_DUMP = 0x300
/** In an error: the request is not copied behind it. */
const NLM_F_CAPPED = 0x100
/** In an error: attributes that explain it follow. */
const NLM_F_ACK_TLVS = 0x200

const NLMSGERR_ATTR_MSG = 1
const NLA_F_NESTED = 0x8000
/** The two highest bits of a type are flags. */
const attributeTypeMask = 0x3fff
const headerBytes = 16
const attributeHeaderBytes = 4
/** A length is a u16. */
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

export function u16(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16LE(value)
  return { type, value: bytes }
}

export function u32(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(value)
  return { type, value: bytes }
}

/** Two bytes in network order: a port. */
export function be16(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(2)
  bytes.writeUInt16BE(value)
  return { type, value: bytes }
}

/** Four bytes in network order; a negative number is its two's complement. */
export function be32(type: number, value: number): Attribute {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32BE(value >>> 0)
  return { type, value: bytes }
}

/** Eight bytes in network order. */
export function be64(type: number, value: bigint): Attribute {
  const bytes = Buffer.alloc(8)
  bytes.writeBigUInt64BE(value)
  return { type, value: bytes }
}

/** Text with its end mark. */
export function text(type: number, value: string): Attribute {
  return { type, value: Buffer.from(`${value}\0`) }
}

/** The bytes of one message. Throws too-large for an attribute of 64 kB and more. */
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

/** The bytes of a list of attributes, each padded to four. */
export function encodeAttributes(attributes: readonly Attribute[]): Buffer {
  // In one piece: a map of a thousand elements has ten thousand attributes.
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

/** Returns where the next would begin. */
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
        `netlink attribute ${type}: ${length} bytes, at most ${attributeBytesMax}; send it in parts`,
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

/** The messages of one datagram. Throws damaged-data where a length leads out of it. */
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

/** The attributes in the bytes. Throws damaged-data where a length leads out of them. */
export function parseAttributes(bytes: Buffer): Attributes {
  return new Map(parseList(bytes))
}

/** The same in their order, also those of one number. */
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
    `netlink: the ${what} at ${at} says ${length} bytes, and ${left} are left`,
  )
}

/** Attributes inside an attribute; none where it is missing. */
export function parseNested(bytes: Buffer | undefined): Attributes {
  return bytes === undefined ? new Map() : parseAttributes(bytes)
}

/** Text up to its end mark. */
export function parseText(bytes: Buffer): string {
  const end = bytes.indexOf(0)
  return bytes.toString('utf8', 0, end === -1 ? bytes.length : end)
}

/** Four bytes as this machine has them; undefined where they are missing, or fewer. */
export function readU32(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 4 ? undefined : bytes.readUInt32LE()
}

/** Two bytes in network order; undefined where they are missing, or fewer. */
export function readBe16(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 2 ? undefined : bytes.readUInt16BE()
}

/** Four bytes in network order; undefined where they are missing, or fewer. */
export function readBe32(bytes: Buffer | undefined): number | undefined {
  return bytes === undefined || bytes.length < 4 ? undefined : bytes.readUInt32BE()
}

/** Eight bytes in network order; undefined where they are missing, or fewer. */
export function readBe64(bytes: Buffer | undefined): bigint | undefined {
  return bytes === undefined || bytes.length < 8 ? undefined : bytes.readBigUInt64BE()
}

/** The fixed part in front of the attributes. Throws damaged-data where it is shorter. */
export function splitBody(body: Buffer, bytes: number): { header: Buffer; attributes: Attributes } {
  if (body.length < bytes) throw damaged('header', { at: 0, length: bytes, left: body.length })
  return { header: body.subarray(0, bytes), attributes: parseAttributes(body.subarray(bytes)) }
}

/** What an acknowledgement says: errno (0: done), and the kernel's own words where it has some. */
export interface NetlinkAcknowledgement {
  readonly errno: number
  readonly text?: string
}

/** Reads NLMSG_ERROR and NLMSG_DONE, which tells of a failed dump in the same way. */
export function parseAcknowledgement(reply: NetlinkReply): NetlinkAcknowledgement {
  const { type, flags, body } = reply
  if (body.length < 4) return { errno: 0 }
  const errno = 0 - body.readInt32LE(0)
  const explained = (flags & NLM_F_ACK_TLVS) === 0 ? undefined : explanationOf(body, type, flags)
  return explained === undefined ? { errno } : { errno, text: explained }
}

function explanationOf(body: Buffer, type: number, flags: number): string | undefined {
  // Behind the number: the header of the request, all of the request (unless capped), attributes.
  let at = 4
  if (type === NLMSG_ERROR) {
    if (body.length < 4 + headerBytes) return undefined
    at += (flags & NLM_F_CAPPED) === 0 ? aligned(body.readUInt32LE(4)) : headerBytes
  }
  if (at >= body.length) return undefined
  const words = parseAttributes(body.subarray(at)).get(NLMSGERR_ATTR_MSG)
  return words === undefined ? undefined : parseText(words)
}

/** A table that comes in many messages, as far as it has come. */
export interface Dump {
  readonly sequence: number
  readonly bodies: Buffer[]
  bytes: number
  /** Something changed while the kernel was telling: entries may be missing or come twice. */
  isInterrupted: boolean
  /** How it ended; undefined: more is to come. */
  end: NetlinkAcknowledgement | undefined
}

/** A dump that was asked for with this number. */
export function emptyDump(sequence: number): Dump {
  return { sequence, bodies: [], bytes: 0, isInterrupted: false, end: undefined }
}

/** Adds what one datagram brings; answers to other questions are left out. */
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
