// Helpers for tests that read and build DNS names.

import { type Ip, ipBits } from '../../../core/base/address.ts'
import { parseMessage } from '../../../net/dns/message.ts'

/** Decodes an uncompressed name, such as the data of a PTR record, by parsing it as the question of a message. */
export function decodeName(data: Uint8Array): string | undefined {
  const header = [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0]
  const typeAndClass = [0, 1, 0, 1]
  return parseMessage(Uint8Array.of(...header, ...data, ...typeAndClass)).questions[0]?.name
}

/** Returns the name of an address's PTR record (RFC 1035 section 3.5, RFC 3596). */
export function reverseName({ version, value }: Ip): string {
  const width = version === 4 ? 8n : 4n
  const radix = version === 4 ? 10 : 16
  const count = ipBits(version) / Number(width)
  const parts = Array.from({ length: count }, (_, index) =>
    Number((value >> (BigInt(index) * width)) & ((1n << width) - 1n)).toString(radix),
  )
  return `${parts.join('.')}.${version === 4 ? 'in-addr' : 'ip6'}.arpa`
}
