// Parses and builds DNS messages (RFC 1035 section 4, and EDNS from RFC 6891).
//
//   +----+-------+---+---+---+---+----------+---------+-----------+------------+
//   | id | flags | n | n | n | n | question | answers | authority | additional |
//   +----+-------+---+---+---+---+----------+---------+-----------+------------+
//     2      2     2 each                      name, type, class, ttl, length, data
//
//   flags: QR | opcode 4 | AA | TC | RD | RA | 0 AD CD | rcode 4
//
// A name is a sequence of length-prefixed labels that ends with an empty label. A length byte of
// 0xc0 or more starts a pointer to the rest of the name. The parser requires each pointer to point
// further back, so it terminates on any input. As a string, a name has no trailing dot, and the
// root is ''. Unprintable bytes and dots within a label are written as \DDD.

import { type Ip, ipBits, parseIp } from '../../core/base/address.ts'
import { assert } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'

/** The record types that this code uses (RFC 1035 section 3.2.2, RFC 3596, RFC 6891). */
export const recordTypes = {
  a: 1,
  ns: 2,
  cname: 5,
  soa: 6,
  ptr: 12,
  txt: 16,
  aaaa: 28,
  opt: 41,
  any: 255,
} as const

/** The DNS class IN (Internet). */
export const classInternet = 1

/** A datagram holds one message. Over TCP, each message is preceded by its length. */
export type DnsTransport = 'udp' | 'tcp'

/** Response codes (RFC 1035 section 4.1.1). */
export const rcodes = {
  ok: 0,
  malformed: 1,
  serverFailure: 2,
  noSuchName: 3,
  notImplemented: 4,
  refused: 5,
} as const

export const dnsLimits = {
  /** The maximum size of an encoded name, including the length bytes and the final empty label. */
  nameBytesMax: 255,
  labelBytesMax: 63,
  /** The maximum size of a UDP message without EDNS. */
  datagramBytesMin: 512,
  /**
   * The UDP message size that this server advertises. It never sends a larger UDP message to any
   * client.
   */
  datagramBytesMax: 4_096,
  /** The maximum size of a TCP message, whose length prefix has two bytes. */
  messageBytesMax: 65_535,
  /**
   * The maximum number of questions and records in a query. A normal query has only a question,
   * EDNS and perhaps a signature.
   */
  queryItemsMax: 16,
} as const

const headerBytes = 12
/** The largest offset that a DNS compression pointer can hold in its 14 bits. */
const pointerMax = 0x3fff
/**
 * The maximum number of compression pointers in a name. A name has at most this many labels, and no
 * label needs more than one pointer.
 */
const pointersPerName = 127

export interface Question {
  /** The name as the client wrote it, with its case preserved. */
  readonly name: string
  readonly type: number
  readonly class: number
}

export interface ResourceRecord {
  readonly name: string
  readonly type: number
  readonly class: number
  readonly ttlS: number
  /** The raw record data. The name in an NS, CNAME or PTR record is decompressed. */
  readonly data: Uint8Array
}

export interface Header {
  readonly id: number
  readonly isResponse: boolean
  readonly opcode: number
  readonly isAuthoritative: boolean
  readonly isTruncated: boolean
  readonly isRecursionDesired: boolean
  readonly isRecursionAvailable: boolean
  readonly rcode: number
}

export interface DnsMessage extends Header {
  readonly questions: readonly Question[]
  readonly answers: readonly ResourceRecord[]
  readonly authorities: readonly ResourceRecord[]
  readonly additionals: readonly ResourceRecord[]
}

interface Reader {
  readonly bytes: Uint8Array
  readonly view: DataView
  at: number
}

/**
 * Parses a complete message. Throws `bad-request` if the message is malformed or truncated, or if
 * it has more than `itemsMax` questions and records. That limit bounds the time that is spent on
 * parsing names.
 */
export function parseMessage(bytes: Uint8Array, itemsMax = Number.POSITIVE_INFINITY): DnsMessage {
  const reader = readerOf(bytes)
  const items = [4, 6, 8, 10].reduce((sum, at) => sum + reader.view.getUint16(at), 0)
  if (items > itemsMax)
    throw malformed(`${items} questions and records exceed the limit of ${itemsMax}`)
  const header = parseHeader(bytes)
  const questions = times(reader.view.getUint16(4), () => readQuestion(reader))
  const answers = times(reader.view.getUint16(6), () => readRecord(reader))
  const authorities = times(reader.view.getUint16(8), () => readRecord(reader))
  const additionals = times(reader.view.getUint16(10), () => readRecord(reader))
  return { ...header, questions, answers, authorities, additionals }
}

/** Parses the first 12 bytes. Throws `bad-request` when there are fewer. */
export function parseHeader(bytes: Uint8Array): Header {
  const { view } = readerOf(bytes)
  const flags = view.getUint16(2)
  return {
    id: view.getUint16(0),
    isResponse: (flags & 0x8000) !== 0,
    opcode: (flags >> 11) & 0xf,
    isAuthoritative: (flags & 0x0400) !== 0,
    isTruncated: (flags & 0x0200) !== 0,
    isRecursionDesired: (flags & 0x0100) !== 0,
    isRecursionAvailable: (flags & 0x0080) !== 0,
    rcode: flags & 0xf,
  }
}

/**
 * Parses only the questions, which is enough to validate a response before forwarding it. Throws
 * `bad-request`.
 */
export function parseQuestions(bytes: Uint8Array): readonly Question[] {
  const reader = readerOf(bytes)
  return times(reader.view.getUint16(4), () => readQuestion(reader))
}

/**
 * Returns the offset of a message's last record, which is where a TSIG signature starts. Throws
 * `bad-request`.
 */
export function lastRecordOffset(bytes: Uint8Array): number {
  const reader = readerOf(bytes)
  times(reader.view.getUint16(4), () => readQuestion(reader))
  const count = [6, 8, 10].reduce((sum, at) => sum + reader.view.getUint16(at), 0)
  times(count - 1, () => readRecord(reader))
  return reader.at
}

/** Reports whether two questions are equal. Names are compared case-insensitively (RFC 4343). */
export function isSameQuestion(a: Question, b: Question): boolean {
  return a.type === b.type && a.class === b.class && foldName(a.name) === foldName(b.name)
}

/** Converts the letters A to Z to lower case, so that equal DNS names become equal strings. */
export function foldName(name: string): string {
  return name.replace(/[A-Z]+/g, (letters) => letters.toLowerCase())
}

function readerOf(bytes: Uint8Array): Reader {
  if (bytes.length < headerBytes) {
    throw malformed(`${bytes.length} bytes are fewer than the ${headerBytes} bytes of a header`)
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  return { bytes, view, at: headerBytes }
}

/**
 * Reads `count` items. An excessive count is harmless, because `read` throws when the bytes run
 * out.
 */
function times<T>(count: number, read: () => T): T[] {
  const items: T[] = []
  for (let index = 0; index < count; index++) items.push(read())
  return items
}

function readQuestion(reader: Reader): Question {
  const name = readName(reader)
  const at = take(reader, 4)
  return { name, type: reader.view.getUint16(at), class: reader.view.getUint16(at + 2) }
}

function readRecord(reader: Reader): ResourceRecord {
  const name = readName(reader)
  const at = take(reader, 10)
  const { bytes, view } = reader
  const type = view.getUint16(at)
  const length = view.getUint16(at + 8)
  const start = take(reader, length)
  const data = isNameType(type)
    ? readNameData({ bytes, view, at: start }, start + length)
    : Uint8Array.from(bytes.subarray(start, start + length))
  return { name, type, class: view.getUint16(at + 2), ttlS: view.getUint32(at + 4), data }
}

function isNameType(type: number): boolean {
  return type === recordTypes.ns || type === recordTypes.cname || type === recordTypes.ptr
}

/**
 * Decompresses the name in a record's data. Compression pointers are offsets into the message, so
 * they would be invalid outside it.
 */
function readNameData(reader: Reader, end: number): Uint8Array {
  const name = readName(reader)
  if (reader.at !== end) throw malformed(`a name in a record ends at ${reader.at}, not at ${end}`)
  return encodeName(name)
}

/** Advances the reader by `count` bytes, and returns the offset of the first byte. */
function take(reader: Reader, count: number): number {
  const { at, bytes } = reader
  if (at + count > bytes.length) {
    throw malformed(`ends at ${bytes.length} in the middle of ${count} bytes at ${at}`)
  }
  reader.at = at + count
  return at
}

function readName(reader: Reader): string {
  const { bytes } = reader
  const labels: string[] = []
  let size = 1
  let at = reader.at
  /**
   * The next compression pointer must point before this offset, which prevents loops. The offset is
   * initially the start of the name, and later the target of the last pointer.
   */
  let floor = at
  let end: number | undefined
  for (let pointers = 0; ; ) {
    const length = byteAt(bytes, at)
    if (length >= 0xc0) {
      const target = ((length & 0x3f) << 8) | byteAt(bytes, at + 1)
      end ??= at + 2
      if (target < headerBytes || target >= floor) {
        throw malformed(`the pointer at ${at} points to ${target} instead of an earlier name`)
      }
      if (++pointers > pointersPerName)
        throw malformed(`a name has more than ${pointersPerName} pointers`)
      floor = target
      at = target
      continue
    }
    if (length > dnsLimits.labelBytesMax) throw malformed(`a label at ${at} has length ${length}`)
    if (length === 0) break
    size += length + 1
    if (size > dnsLimits.nameBytesMax) {
      throw malformed(`a name has more than ${dnsLimits.nameBytesMax} bytes`)
    }
    labels.push(readLabel(bytes, at + 1, length))
    at += length + 1
  }
  reader.at = end ?? at + 1
  return labels.join('.')
}

function byteAt(bytes: Uint8Array, at: number): number {
  const byte = bytes[at]
  if (byte === undefined) throw malformed(`ends at ${bytes.length} in the middle of a name`)
  return byte
}

function readLabel(bytes: Uint8Array, at: number, length: number): string {
  let text = ''
  for (let index = at; index < at + length; index++) {
    const byte = byteAt(bytes, index)
    const isPlain = byte > 0x20 && byte < 0x7f && byte !== 0x2e && byte !== 0x5c
    text += isPlain ? String.fromCharCode(byte) : `\\${String(byte).padStart(3, '0')}`
  }
  return text
}

function malformed(what: string): CodedError {
  return new CodedError('bad-request', `malformed DNS message: ${what}`)
}

// Building messages

/**
 * The buffer in which every message is built before it is copied out. It has spare space, because a
 * record is written before the builder checks whether it fits.
 */
const scratch = Buffer.alloc(3 * dnsLimits.messageBytesMax)

interface Writer {
  at: number
  /** Maps each name suffix that has been written to its offset, for compression. */
  readonly places: Map<string, number>
}

/**
 * Encodes a message with compressed names in at most `bytesMax` bytes. Records that do not fit are
 * dropped from the end, and the message is marked as truncated. The `additionals` (EDNS) are always
 * included. Throws `invalid-argument` for an invalid name.
 */
export function buildMessage(message: DnsMessage, bytesMax: number): Buffer {
  assert(bytesMax >= dnsLimits.datagramBytesMin, 'a message has room for its question')
  const { questions, answers, authorities, additionals } = message
  const writer: Writer = { at: headerBytes, places: new Map() }
  for (const question of questions) writeQuestion(writer, question)
  const reserved = additionals.reduce((sum, record) => sum + sizeMax(record), 0)
  const room = Math.min(bytesMax, dnsLimits.messageBytesMax) - reserved
  const answered = writeFitting(writer, answers, room)
  const isCut = answered < answers.length
  const authorised = isCut ? 0 : writeFitting(writer, authorities, room)
  for (const record of additionals) writeRecord(writer, record)
  const isTruncated = message.isTruncated || isCut || authorised < authorities.length
  writeHeader({ ...message, isTruncated })
  const counts = [questions.length, answered, authorised, additionals.length]
  for (const [index, count] of counts.entries()) scratch.writeUInt16BE(count, 4 + 2 * index)
  return Buffer.from(scratch.subarray(0, writer.at))
}

function writeHeader(header: Header): void {
  const flags =
    bit(header.isResponse, 15) |
    (header.opcode << 11) |
    bit(header.isAuthoritative, 10) |
    bit(header.isTruncated, 9) |
    bit(header.isRecursionDesired, 8) |
    bit(header.isRecursionAvailable, 7) |
    header.rcode
  scratch.writeUInt16BE(header.id, 0)
  scratch.writeUInt16BE(flags, 2)
}

function bit(isSet: boolean, place: number): number {
  return isSet ? 1 << place : 0
}

function writeQuestion(writer: Writer, question: Question): void {
  writeName(writer, question.name)
  scratch.writeUInt16BE(question.type, writer.at)
  scratch.writeUInt16BE(question.class, writer.at + 2)
  writer.at += 4
}

/** Writes as many records as fit before the offset `end`, and returns their number. */
function writeFitting(writer: Writer, records: readonly ResourceRecord[], end: number): number {
  for (const [index, record] of records.entries()) {
    const start = writer.at
    writeRecord(writer, record)
    if (writer.at <= end) continue
    writer.at = start
    for (const [name, place] of writer.places) if (place >= start) writer.places.delete(name)
    return index
  }
  return records.length
}

function writeRecord(writer: Writer, record: ResourceRecord): void {
  writeName(writer, record.name)
  const { at } = writer
  scratch.writeUInt16BE(record.type, at)
  scratch.writeUInt16BE(record.class, at + 2)
  scratch.writeUInt32BE(record.ttlS, at + 4)
  scratch.writeUInt16BE(record.data.length, at + 8)
  scratch.set(record.data, at + 10)
  writer.at = at + 10 + record.data.length
}

function sizeMax(record: ResourceRecord): number {
  return encodeName(record.name).length + 10 + record.data.length
}

function writeName(writer: Writer, name: string): void {
  for (let rest = name; rest !== ''; ) {
    const place = writer.places.get(rest)
    if (place !== undefined) {
      writer.at = scratch.writeUInt16BE(0xc000 | place, writer.at)
      return
    }
    if (writer.at <= pointerMax) writer.places.set(rest, writer.at)
    const dot = rest.indexOf('.')
    const label = encodeLabel(dot === -1 ? rest : rest.slice(0, dot))
    scratch[writer.at] = label.length
    scratch.set(label, writer.at + 1)
    writer.at += label.length + 1
    rest = dot === -1 ? '' : rest.slice(dot + 1)
  }
  scratch[writer.at] = 0
  writer.at += 1
}

/** Encodes a name without compression. Throws `invalid-argument` for an invalid name. */
export function encodeName(name: string): Uint8Array {
  const labels = name === '' ? [] : name.split('.').map(encodeLabel)
  const bytes = Buffer.concat(labels.flatMap((label) => [Buffer.from([label.length]), label]))
  if (bytes.length >= dnsLimits.nameBytesMax) {
    throw new CodedError('invalid-argument', `${name}: a DNS name has at most 253 characters`)
  }
  const encoded = new Uint8Array(bytes.length + 1)
  encoded.set(bytes)
  return encoded
}

/** Decodes the data of an NS, CNAME or PTR record. Throws `bad-request`. */
export function decodeName(bytes: Uint8Array): string {
  return readName({ bytes, view: new DataView(bytes.buffer, bytes.byteOffset), at: 0 })
}

/** Reports whether the text is a valid DNS name other than the root. */
export function isDnsName(text: string): boolean {
  try {
    return encodeName(text).length > 1
  } catch {
    return false
  }
}

function encodeLabel(label: string): Buffer {
  const bytes = Buffer.from(withoutEscapes(label), 'latin1')
  const isPlain = plainLabel.test(label)
  if (isPlain && bytes.length >= 1 && bytes.length <= dnsLimits.labelBytesMax) return bytes
  throw new CodedError(
    'invalid-argument',
    `${label}: a DNS label must have 1 to ${dnsLimits.labelBytesMax} printable characters`,
  )
}

/** Matches printable characters and the escapes \000 to \255. */
const plainLabel = /^([!-[\]-~]|\\([01]\d\d|2[0-4]\d|25[0-5]))*$/

function withoutEscapes(label: string): string {
  if (!label.includes('\\')) return label
  return label.replace(/\\(\d{3})/g, (_, digits: string) => String.fromCharCode(Number(digits)))
}

// Record data

/** Encodes an address as the data of an A record (4 bytes) or an AAAA record (16 bytes). */
export function encodeAddress({ version, value }: Ip): Uint8Array {
  const count = ipBits(version) / 8
  return Uint8Array.from({ length: count }, (_, index) =>
    Number((value >> BigInt(8 * (count - 1 - index))) & 0xffn),
  )
}

/** Decodes the data of an A or AAAA record. Returns undefined for any other length. */
export function decodeAddress(data: Uint8Array): Ip | undefined {
  if (data.length !== 4 && data.length !== 16) return undefined
  const value = data.reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n)
  return { version: data.length === 4 ? 4 : 6, value }
}

const reverseSuffixes = { 4: '.in-addr.arpa', 6: '.ip6.arpa' } as const

/**
 * Returns the IP address that a lower-case reverse lookup name (in-addr.arpa or ip6.arpa) stands
 * for. Returns undefined for other names. See RFC 1035 section 3.5 and RFC 3596.
 */
export function parseReverseName(name: string): Ip | undefined {
  if (name.endsWith(reverseSuffixes[4])) {
    const parts = name.slice(0, -reverseSuffixes[4].length).split('.')
    return parts.length === 4 ? parseIp(parts.reverse().join('.')) : undefined
  }
  if (!name.endsWith(reverseSuffixes[6])) return undefined
  const digits = name.slice(0, -reverseSuffixes[6].length).split('.')
  if (digits.length !== 32 || !digits.every((digit) => /^[0-9a-f]$/.test(digit))) return undefined
  return { version: 6, value: BigInt(`0x${digits.reverse().join('')}`) }
}

/** The capabilities that a client advertises with EDNS (RFC 6891). */
export interface Edns {
  readonly version: number
  /** The largest UDP message that the client accepts. */
  readonly datagramBytesMax: number
}

/** Returns the EDNS data of a message, or undefined if it has no OPT record. */
export function readEdns(message: DnsMessage): Edns | undefined {
  const record = message.additionals.find(({ type }) => type === recordTypes.opt)
  if (record === undefined) return undefined
  return { version: (record.ttlS >>> 16) & 0xff, datagramBytesMax: record.class }
}

/**
 * Builds the OPT record for a response. `rcodeHigh` holds the upper bits of the response code (1
 * means BADVERS).
 */
export function ednsRecord(rcodeHigh = 0): ResourceRecord {
  return {
    name: '',
    type: recordTypes.opt,
    class: dnsLimits.datagramBytesMax,
    ttlS: (rcodeHigh << 24) >>> 0,
    data: new Uint8Array(0),
  }
}
