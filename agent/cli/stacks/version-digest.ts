// Computes the short digests in the names of secret and config versions. The digest of a secret is
// deliberately slow to compute (scrypt), because names are more widely visible than secrets and
// must not reveal a weak secret to a brute-force search.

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
