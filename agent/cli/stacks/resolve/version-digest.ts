// Computes the short digests in the names of secret and config versions. People who cannot read a
// secret can often still see its name, and could use the digest in the name to guess a weak secret.
// The digest of a secret therefore uses scrypt, which makes a brute-force search slow.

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
