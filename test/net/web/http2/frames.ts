// Builds and parses raw HTTP/2 frames (RFC 9113, 4.1 and 6), so that tests can send frames that no
// real client would.

export const types = {
  data: 0,
  headers: 1,
  priority: 2,
  reset: 3,
  settings: 4,
  pushPromise: 5,
  ping: 6,
  goaway: 7,
  windowUpdate: 8,
  continuation: 9,
} as const
export const END_STREAM = 1
export const ACK = 1
export const END_HEADERS = 4
export const PADDED = 8

export const magic = Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n')

export interface Frame {
  readonly type: number
  readonly flags: number
  readonly id: number
  readonly payload: Buffer
}

export function frame(type: number, parts: Partial<Omit<Frame, 'type'>> = {}): Buffer {
  const { flags = 0, id = 0, payload = Buffer.alloc(0) } = parts
  const head = Buffer.alloc(9)
  head.writeUIntBE(payload.length, 0, 3)
  head.set([type, flags], 3)
  head.writeUInt32BE(id, 5)
  return Buffer.concat([head, payload])
}

export function parseFrames(bytes: Buffer): Frame[] {
  const frames: Frame[] = []
  let at = bytes.subarray(0, magic.length).equals(magic) ? magic.length : 0
  while (at + 9 <= bytes.length) {
    const end = at + 9 + bytes.readUIntBE(at, 3)
    const [type, flags] = [bytes.readUInt8(at + 3), bytes.readUInt8(at + 4)]
    frames.push({
      type,
      flags,
      id: bytes.readUInt32BE(at + 5),
      payload: bytes.subarray(at + 9, end),
    })
    at = end
  }
  return frames
}

export function words(...values: number[]): Buffer {
  const bytes = Buffer.alloc(4 * values.length)
  for (const [index, value] of values.entries()) bytes.writeUInt32BE(value, 4 * index)
  return bytes
}

export function settings(...entries: (readonly [id: number, value: number])[]): Buffer {
  const parts = entries.flatMap(([id, value]) => [Buffer.from([0, id]), words(value)])
  return frame(types.settings, { payload: Buffer.concat(parts) })
}

/**
 * Returns a client's connection preface, followed by the acknowledgement of the server's settings.
 */
export function preface(...entries: (readonly [id: number, value: number])[]): Buffer {
  return Buffer.concat([magic, settings(...entries), frame(types.settings, { flags: ACK })])
}

/**
 * Encodes literal fields (RFC 7541, 6.2). `isIndexed` adds them to the dynamic table, where the
 * last one has index 62.
 */
export function fieldBlock(fields: readonly string[], isIndexed = false): Buffer {
  return Buffer.concat(
    fields.flatMap((text, index) => [
      Buffer.from(index % 2 === 0 ? [isIndexed ? 0x40 : 0] : []),
      encodeLength(text.length),
      Buffer.from(text, 'latin1'),
    ]),
  )
}

function encodeLength(length: number): Buffer {
  if (length < 127) return Buffer.from([length])
  const bytes = [127]
  let rest = length - 127
  for (; rest >= 128; rest >>= 7) bytes.push((rest & 127) | 128)
  return Buffer.from([...bytes, rest])
}

/** Returns a HEADERS frame and as many CONTINUATION frames as the fields need. */
export function headers(id: number, fields: readonly string[] | Buffer, flags = 0): Buffer {
  const block = Buffer.isBuffer(fields) ? fields : fieldBlock(fields)
  const frames: Buffer[] = []
  for (let at = 0; at === 0 || at < block.length; at += 16_384) {
    const ending = at + 16_384 >= block.length ? END_HEADERS : 0
    const parts = { id, payload: block.subarray(at, at + 16_384) }
    if (at === 0) frames.push(frame(types.headers, { ...parts, flags: flags | ending }))
    else frames.push(frame(types.continuation, { ...parts, flags: ending }))
  }
  return Buffer.concat(frames)
}

export function data(id: number, body: string | Buffer, flags = 0): Buffer {
  return frame(types.data, { id, flags, payload: Buffer.from(body) })
}

export function reset(id: number, code = 8): Buffer {
  return frame(types.reset, { id, payload: words(code) })
}

export function windowUpdate(id: number, size: number): Buffer {
  return frame(types.windowUpdate, { id, payload: words(size) })
}

/** Returns the pseudo-headers of a request, and omits those whose value is undefined. */
export function request(changes: Readonly<Record<string, string | undefined>> = {}): string[] {
  const all = { method: 'GET', scheme: 'https', authority: 'shop.example', path: '/', ...changes }
  return Object.entries(all).flatMap(([name, value]) =>
    value === undefined ? [] : [`:${name}`, value],
  )
}
