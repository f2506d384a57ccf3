// Computes the short digests in the names of secret and config versions. More people can see a
// secret's name than its contents, and they could try to guess a weak secret from the digest. The
// digest of a secret therefore uses scrypt, which makes a brute-force search slow.

import { createHash, scryptSync } from 'node:crypto'

const digits = 10

/** Returns ten hexadecimal digits that identify the contents of a secret or config. */
export function versionDigest(
  kind: 'secret' | 'config',
  content: { readonly name: string; readonly data: Uint8Array },
): string {
  const digest =
    kind === 'secret'
      ? scryptSync(content.data, content.name, 16)
      : createHash('sha256').update(content.data).digest()
  return digest.toString('hex').slice(0, digits)
}
