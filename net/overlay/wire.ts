// The data plane's wire format: what two nodes send each other.
//
// A datagram, and a unit of a TCP connection behind its length, begins in the open:
//
//    0      1      2       4            8                      16
//    +------+------+-------+------------+----------------------+---------
//    | type | piece| stride| receiver   | counter              | sealed
//    +------+------+-------+------------+----------------------+---------
//      1      1      2       4            8, little-endian
//
// One sealing covers a group: up to 16 pieces, each a datagram of `stride` sealed bytes, the last
// shorter. `piece` is this one's index (high four bits) and how many there are, less one. So the
// cost of sealing, and of what is added, is paid once for many datagrams; what is lost with one of
// them is its group. All of the header but the index is part of the nonce: change a bit of it and
// nothing opens.
//
// `receiver` is the number that the receiver has given to this session, `counter` never comes twice.
//
// Inside a group, first byte and the VNI or zeros:
//
//    frame   1 | vni 3 | vnet header 10 | Ethernet frame
//    slice   2 | vni 3 | id 2 | header length 2 | offset 4 | total 4 | vnet header 10
//              | header, if offset > 0 | bytes of the frame from offset on
//    relay   3 | zeros 3 | node 6, to or from | 0 to a relay, 1 from it, 2 bytes | datagram, whole
//    ping    4 | zeros 3 | token 4 | pieces sent 4 | long ones among them 4 | filling
//    pong    5 | zeros 3 | token 4 | both counts of the ping 8 | the same of what was received 8
//
// The vnet header (linux/virtio_net.h) lets frames of 64 KB cross as they are, checksums not yet
// made. A slice is a part of such a frame with a copy of its headers, so that it can stand alone
// when its neighbours are lost. Both ends are little-endian (x86-64, arm64).

export const wireVersion = 1

/** First byte of a datagram. */
export const datagramType = { hello: 1, welcome: 2, data: 4 } as const
/** First byte inside a group. */
export const groupKind = { frame: 1, slice: 2, relay: 3, ping: 4, pong: 5 } as const

export const headerBytes = 16
export const groupTagBytes = 16
export const vnetBytes = 10
/** Before the Ethernet frame. */
export const frameHeadBytes = 4 + vnetBytes
/** Before the header copy or the bytes of the frame. */
export const sliceHeadBytes = 16 + vnetBytes
export const relayHeadBytes = 12
export const pingBytes = 16
export const pongBytes = 24
/** Datagrams of more bytes are long: not every path takes them. */
export const shortBytesMax = 1_280 - 20 - 8
/** Bytes of a node's short name on the wire. */
export const nodeTagBytes = 6

export const piecesMax = 16
/** Sealed bytes of a group of several pieces; what a slot for putting together holds. */
export const groupBytesMax = 24 * 1024
/** An Ethernet frame as TAPs give it: 64 KB of IP and its header. */
export const frameBytesMax = 65_536 + 14
/** A unit of a TCP connection: header, a whole frame, the tag. */
export const unitBytesMax = headerBytes + frameHeadBytes + frameBytesMax + groupTagBytes

/** A handshake message: header, key, tag, and 5 bytes of its own (handshakes.ts). */
export const handshakeBytes = headerBytes + 32 + 16 + 5

/** What a TCP connection of the data plane begins with. */
export const tcpGreeting = Uint8Array.from([0xff, 0x73, 0x6b, 0x65, 0x70, 0x6f, 0x76, wireVersion])

export interface DatagramHeader {
  readonly type: number
  readonly index: number
  readonly count: number
  readonly stride: number
  readonly receiver: number
  readonly counter: number
}

/** Writes the open header. `counter` is below 2^53. */
export function writeHeader(view: DataView, at: number, header: DatagramHeader): void {
  view.setUint8(at, header.type)
  view.setUint8(at + 1, (header.index << 4) | (header.count - 1))
  view.setUint16(at + 2, header.stride, true)
  view.setUint32(at + 4, header.receiver, true)
  view.setUint32(at + 8, header.counter >>> 0, true)
  view.setUint32(at + 12, Math.floor(header.counter / 2 ** 32), true)
}

/** The counter of a header; it may be any number of 64 bits, rounded above 2^53. */
export function readCounter(view: DataView, at: number): number {
  return view.getUint32(at + 8, true) + view.getUint32(at + 12, true) * 2 ** 32
}

/** Writes the nonce of a group: its header without index and receiver, 12 bytes. */
export function writeNonce(view: DataView, headerAt: number, nonce: Int32Array): void {
  nonce[0] = view.getInt32(headerAt, true) & ~0xf000
  nonce[1] = view.getInt32(headerAt + 8, true)
  nonce[2] = view.getInt32(headerAt + 12, true)
}

/** Writes kind and VNI. */
export function writeKind(
  view: DataView,
  at: number,
  head: { readonly kind: number; readonly vni: number },
): void {
  view.setUint32(at, head.kind | (head.vni << 8), true)
}

export function readVni(view: DataView, at: number): number {
  return view.getUint32(at, true) >>> 8
}
