// Hashes the files and images that a client and a node compare. Unlike net/secure/crypto.ts, this file
// also loads on the oldest Node.js that the client supports.

import { createHash } from 'node:crypto'

export function sha256Hex(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex')
}

/** Returns the digest by which an image or a layer is known. */
export function digestOf(bytes: Uint8Array): string {
  return `sha256:${sha256Hex(bytes)}`
}

/** Works like `digestOf` for a stream, and also counts its bytes. */
export async function digestStream(
  stream: AsyncIterable<Uint8Array>,
): Promise<{ readonly digest: string; readonly sizeBytes: number }> {
  const hash = createHash('sha256')
  let sizeBytes = 0
  for await (const bytes of stream) {
    hash.update(bytes)
    sizeBytes += bytes.length
  }
  return { digest: `sha256:${hash.digest('hex')}`, sizeBytes }
}
