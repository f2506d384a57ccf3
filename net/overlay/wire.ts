// Defines the data plane's wire format.
//
// Every UDP datagram, and every length-prefixed unit on a TCP connection, starts with an
// unencrypted header:
//
//    0      1      2       4            8                      16
//    +------+------+-------+------------+----------------------+---------
//    | type | piece| stride| receiver   | counter              | sealed
//    +------+------+-------+------------+----------------------+---------
//      1      1      2       4            8, little-endian
//
// Data is encrypted in groups of up to 16 datagrams, called pieces. Each piece carries `stride`
// encrypted bytes, except that the last may be shorter. The high four bits of `piece` are the
// piece's index, and the low four bits are the number of pieces minus one. Grouping spreads the
// cost of encryption over many datagrams, but if one piece is lost, the whole group is lost. The
// nonce is the header without the piece's index and `receiver`, so changing any other header field
// makes decryption fail.
//
// `receiver` is the index that the receiving node assigned to the session. `counter` never repeats
// within a session.
//
// The plaintext of a group starts with its kind, followed by the VNI or zeros. The numbers after
// field names are sizes in bytes:
//
//   frame   1 | vni 3 | vnet header 10 | Ethernet frame
//   slice   2 | vni 3 | id 2 | header length 2 | offset 4 | total 4 | vnet header 10
//             | header, if offset > 0 | frame bytes starting at offset
//   relay   3 | zeros 3 | destination or source node 6 | direction 2 (0 to, 1 from relay) | datagram
//   ping    4 | zeros 3 | token 4 | pieces sent 4 | long pieces sent 4 | padding
//   pong    5 | zeros 3 | token 4 | both counts of the ping 8 | the same counts of received pieces 8
//   bye     6 | zeros 3      The sender is about to lose its keys. Versions before 0.4.0 ignore this.
//
// The vnet header (linux/virtio_net.h) allows 64 KB frames to be sent unsegmented and without
// checksums. A slice is a part of such a frame. Each slice carries a copy of the frame's headers,
// so it can be delivered even if other slices are lost. Both nodes must be little-endian (x86-64,
// arm64).

export const wireVersion = 1

/** The values of the first byte of a datagram. */
export const datagramType = { hello: 1, welcome: 2, data: 4 } as const
/** The message types. The type is the first plaintext byte of an encrypted message (group). */
export const groupKind = { frame: 1, slice: 2, relay: 3, ping: 4, pong: 5, bye: 6 } as const

export const headerBytes = 16
export const groupTagBytes = 16
export const vnetBytes = 10
/** The number of plaintext bytes that precede the Ethernet frame in a message. */
export const frameHeadBytes = 4 + vnetBytes
/**
 * The size of the fixed fields at the start of a slice, which is a part of a large frame. These
 * fields are followed by a copy of the frame's headers or by the frame data.
 */
export const sliceHeadBytes = 16 + vnetBytes
export const relayHeadBytes = 12
export const pingBytes = 16
export const pongBytes = 24
/** A datagram above this size counts as long, because it needs more than the minimum MTU. */
export const shortBytesMax = 1_280 - 20 - 8
/** The size of the tag that identifies a node on the wire. */
export const nodeTagBytes = 6

export const piecesMax = 16
/**
 * The maximum encrypted size of a message (group) that spans several datagrams. Each reassembly
 * buffer has this size.
 */
export const groupBytesMax = 24 * 1024
/**
 * The maximum size of a frame from a TAP device, which is a 64 KB IP packet plus the Ethernet
 * header.
 */
export const frameBytesMax = 65_536 + 14
/**
 * The maximum size of a message on a TCP connection. Such a message holds the headers, a whole
 * frame and the authentication tag.
 */
export const unitBytesMax = headerBytes + frameHeadBytes + frameBytesMax + groupTagBytes

/**
 * The size of a handshake message, which holds a header, a key, an authentication tag and a 5-byte
 * payload (handshakes.ts).
 */
export const handshakeBytes = headerBytes + 32 + 16 + 5

/** A datagram that only keeps a NAT's mapping open, as in RFC 3948. The receiver ignores it. */
export const natKeepalive = Uint8Array.of(0xff)

/** The first bytes of every TCP connection of the data plane. */
export const tcpGreeting = Uint8Array.from([0xff, 0x73, 0x6b, 0x65, 0x70, 0x6f, 0x76, wireVersion])

export interface DatagramHeader {
  readonly type: number
  readonly index: number
  readonly count: number
  readonly stride: number
  readonly receiver: number
  readonly counter: number
}

/** Writes the unencrypted header. `counter` must be below 2^53. */
export function writeHeader(view: DataView, at: number, header: DatagramHeader): void {
  view.setUint8(at, header.type)
  view.setUint8(at + 1, (header.index << 4) | (header.count - 1))
  view.setUint16(at + 2, header.stride, true)
  view.setUint32(at + 4, header.receiver, true)
  view.setUint32(at + 8, header.counter >>> 0, true)
  view.setUint32(at + 12, Math.floor(header.counter / 2 ** 32), true)
}

/** Reads the 64-bit counter of a header. Values above 2^53 are rounded. */
export function readCounter(view: DataView, at: number): number {
  return view.getUint32(at + 8, true) + view.getUint32(at + 12, true) * 2 ** 32
}

/**
 * Writes the 12-byte nonce of an encrypted message. The nonce is the message's header without two
 * fields: the datagram's index and `receiver`.
 */
export function writeNonce(view: DataView, headerAt: number, nonce: Int32Array): void {
  nonce[0] = view.getInt32(headerAt, true) & ~0xf000
  nonce[1] = view.getInt32(headerAt + 8, true)
  nonce[2] = view.getInt32(headerAt + 12, true)
}

/**
 * Writes the message type (`groupKind`) and the overlay network's ID (VNI) at the start of a
 * message's plaintext.
 */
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
