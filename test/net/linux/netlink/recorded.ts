// Messages that were recorded from a real kernel (Linux 6.18, x86-64) in a separate network
// namespace.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { present } from '../../../../core/base/assert.ts'
import { type ConntrackFlow, decodeFlow } from '../../../../net/linux/netlink/conntrack.ts'
import { splitBody } from '../../../../net/linux/netlink/netlink-message.ts'

const path = join(import.meta.dirname, 'fixtures', 'replies.json')
const replies = new Map(Object.entries(JSON.parse(readFileSync(path, 'utf8'))))

/** Returns a recording by name. It is either the body of a message or a whole datagram. */
export function recorded(name: string): Buffer {
  return Buffer.from(String(present(replies.get(name), `recorded bytes ${name}`)), 'base64')
}

/** Returns all recordings with their names. */
export function allRecorded(): readonly (readonly [string, Buffer])[] {
  return [...replies.keys()].map((name) => [name, recorded(name)])
}

/** Corrupts and truncates the bytes deterministically for a given seed. */
export function damage(bytes: Buffer, seed: number): Buffer {
  const result = Buffer.from(bytes)
  let state = seed >>> 0 || 1
  const next = (below: number): number => {
    // xorshift32 is random enough for choosing offsets.
    state ^= state << 13
    state ^= state >>> 17
    state ^= state << 5
    return (state >>> 0) % below
  }
  for (let count = 0; count < 3; count += 1) result[next(result.length)] = next(256)
  return result.subarray(0, next(result.length + 1))
}

/** Decodes the body of a conntrack message, which starts with the four bytes of struct nfgenmsg. */
export function parseFlow(body: Buffer): ConntrackFlow | undefined {
  const { header, attributes } = splitBody(body, 4)
  return decodeFlow(header.readUInt8(0), attributes)
}
