// Encodes and parses the subset of DER (X.690) that certificates need. This file also handles PEM
// (RFC 7468), which is the text form of DER.
//
//   element   +--------+----------------------------------------+---------+
//             | tag, 1 | length: below 128, or 0x8N and N bytes | content |
//             +--------+----------------------------------------+---------+

import { decodeBase64, encodeBase64 } from '../../core/base/base64.ts'
import { concatBytes } from '../../core/base/bytes.ts'

export const tags = {
  boolean: 0x01,
  integer: 0x02,
  bitString: 0x03,
  octetString: 0x04,
  objectId: 0x06,
  utf8String: 0x0c,
  printableString: 0x13,
  utcTime: 0x17,
  generalizedTime: 0x18,
  sequence: 0x30,
  set: 0x31,
  // The following tags are context-specific (RFC 5280, RFC 2986).
  keyId: 0x80,
  dnsName: 0x82,
  ipAddress: 0x87,
  version: 0xa0,
  attributes: 0xa0,
  extensions: 0xa3,
} as const

export const objectIds = {
  /** 1.3.101.112 */
  ed25519: [0x2b, 0x65, 0x70],
  /** 1.2.840.10045.4.3.2 */
  ecdsaWithSha256: [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02],
  /** 1.2.840.113549.1.9.14 */
  extensionRequest: [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e],
  /** 1.3.6.1.5.5.7.3.1 */
  serverAuth: [0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01],
  /** 2.5.4.3 */
  commonName: [0x55, 0x04, 0x03],
  /** 2.5.29.14, .15, .17, .19, .35, .37 */
  subjectKeyId: [0x55, 0x1d, 0x0e],
  keyUsage: [0x55, 0x1d, 0x0f],
  subjectAltName: [0x55, 0x1d, 0x11],
  basicConstraints: [0x55, 0x1d, 0x13],
  authorityKeyId: [0x55, 0x1d, 0x23],
  extendedKeyUsage: [0x55, 0x1d, 0x25],
} as const

export interface DerElement {
  readonly tag: number
  readonly content: Uint8Array
  /** The whole element, including its tag and length. */
  readonly whole: Uint8Array
}

export interface PemBlock {
  /** The label of the block, such as "CERTIFICATE" or "PRIVATE KEY". */
  readonly label: string
  /** The text between the BEGIN and END lines. */
  readonly body: string
  /** The decoded body, or undefined if it is not valid base64. */
  readonly bytes: Uint8Array | undefined
}

const pemColumns = 64
const lengthBytesMax = 3

/** Encodes one DER element. Its content is either bytes or other encoded elements. */
export function der(
  tag: keyof typeof tags,
  content: Uint8Array | readonly number[] | readonly Uint8Array[],
): Uint8Array {
  const bytes =
    content instanceof Uint8Array
      ? content
      : concatBytes(content.map((part) => (typeof part === 'number' ? Uint8Array.of(part) : part)))
  return concatBytes([Uint8Array.of(tags[tag], ...derLength(bytes.length)), bytes])
}

function derLength(length: number): readonly number[] {
  if (length < 0x80) return [length]
  const bytes: number[] = []
  for (let rest = length; rest > 0; rest >>= 8) bytes.unshift(rest & 0xff)
  return [0x80 | bytes.length, ...bytes]
}

/** Encodes a certificate extension (RFC 5280, 4.1). */
export function derExtension(
  id: keyof typeof objectIds,
  isCritical: boolean,
  value: Uint8Array,
): Uint8Array {
  return der('sequence', [
    der('objectId', objectIds[id]),
    ...(isCritical ? [der('boolean', [0xff])] : []),
    der('octetString', value),
  ])
}

/**
 * Parses consecutive DER elements. Returns an empty list if any of them is truncated or malformed.
 */
export function readDer(bytes: Uint8Array | undefined): readonly DerElement[] {
  const elements: DerElement[] = []
  for (let at = 0; bytes !== undefined && at < bytes.length; ) {
    const [tag = 0, first] = bytes.subarray(at, at + 2)
    if (first === undefined || first === 0x80 || first > 0x80 + lengthBytesMax) return []
    const start = at + 2 + (first < 0x80 ? 0 : first - 0x80)
    const long = bytes.subarray(at + 2, start).reduce((sum, byte) => sum * 256 + byte, 0)
    const end = start + (first < 0x80 ? first : long)
    if (end > bytes.length) return []
    elements.push({ tag, content: bytes.subarray(start, end), whole: bytes.subarray(at, end) })
    at = end
  }
  return elements
}

/** Formats the bytes as a PEM block that ends with a newline. */
export function formatPem(label: string, bytes: Uint8Array): string {
  const lines: string[] = []
  const text = encodeBase64(bytes)
  for (let at = 0; at < text.length; at += pemColumns) lines.push(text.slice(at, at + pemColumns))
  return `-----BEGIN ${label}-----\n${lines.join('\n')}\n-----END ${label}-----\n`
}

/**
 * Returns the PEM blocks in a text. It tolerates text between the blocks, indentation and any line
 * endings.
 */
export function parsePem(text: string): readonly PemBlock[] {
  return text
    .split('-----BEGIN ')
    .slice(1)
    .map((piece) => {
      const [head = '', label = ''] = /^([A-Z0-9 ]{1,40})-----/.exec(piece) ?? []
      const end = piece.indexOf(`-----END ${label}-----`)
      const body = piece.slice(head.length, end === -1 ? undefined : end)
      return { label, body, bytes: end === -1 ? undefined : decodeBase64(body.replace(/\s/g, '')) }
    })
}
