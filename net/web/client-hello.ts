// Extracts the server name (SNI) from a TLS ClientHello, without taking part in the handshake.
//
//   record     22 | version | length u16 | ...             a hello may span several records
//   hello      1 | length u24 | version | random 32 | session u8+ | ciphers u16+ | compression u8+ | extensions u16+
//   extension  type u16 | data u16+                        type 0: list u16+ of (0 | name u16+)
//
// Source: RFC 8446, 4.1.2 and 5.1; RFC 6066, 3.

export type ClientHello =
  | { readonly type: 'more' | 'not-tls' }
  /**
   * The server name is absent if the ClientHello contains no name or is malformed. OpenSSL reports
   * a malformed ClientHello later.
   */
  | { readonly type: 'hello'; readonly name?: string }

const handshake = 22
const recordHeadBytes = 5
/**
 * The maximum size of a TLS ClientHello. The limit is generous, because a browser sends about 2 kB.
 */
const helloBytesMax = 32_768

export function readClientHello(bytes: Buffer): ClientHello {
  const pieces: Buffer[] = []
  let count = 0
  let needed = Infinity
  for (let at = 0; count < needed; ) {
    if (at < bytes.length && bytes[at] !== handshake)
      return { type: at === 0 ? 'not-tls' : 'hello' }
    if (at + recordHeadBytes > bytes.length) return { type: 'more' }
    const end = at + recordHeadBytes + bytes.readUInt16BE(at + 3)
    if (end > helloBytesMax || pieces.length === 64) return { type: 'hello' }
    if (end > bytes.length) return { type: 'more' }
    pieces.push(bytes.subarray(at + recordHeadBytes, end))
    count += end - at - recordHeadBytes
    if (needed === Infinity && count >= 4) needed = 4 + Buffer.concat(pieces, 4).readUIntBE(1, 3)
    at = end
  }
  const name = nameIn(Buffer.concat(pieces, needed))
  return name === undefined ? { type: 'hello' } : { type: 'hello', name }
}

function nameIn(hello: Buffer): string | undefined {
  const after = (at: number, size: number): number =>
    at + size > hello.length ? Infinity : at + size + hello.readUIntBE(at, size)
  for (
    let at = after(after(after(38, 1), 2), 1) + 2;
    at + 4 <= hello.length;
    at = after(at + 2, 2)
  ) {
    if (hello.readUInt16BE(at) !== 0) continue
    const end = after(at + 7, 2)
    return end <= hello.length && hello[at + 6] === 0
      ? hello.toString('latin1', at + 9, end)
      : undefined
  }
  return undefined
}
