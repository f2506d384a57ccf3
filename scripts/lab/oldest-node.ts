// Provides the oldest Node.js that the client supports. It has no node:ffi.

import { fetchNode } from '../build/node-binary.ts'

export const oldestNodeVersion = '22.15.0'

const digests = {
  x64: 'sha512-zOr1BZnxwcJUsIxIQK/MdRKMUAUg6s5YmVhq+nMFeipbE9mEnIND39y3XC0ZHg3IgY4gAXYVAk5mbJMSxKob3A==',
  arm64:
    'sha512-QpXg3oWj0L2iVtOsyZzlDXE6jTuMUL3KFUu4i7Kw+Sl+9aU9TqaKkwJ/2/o/0uOG7Vn/LpHvxtIsjMjk7uhZhg==',
}

/** Returns the path of the program, and fetches it with npm on first use. */
export function oldestNode(): Promise<string> {
  const arch = process.arch === 'arm64' ? 'arm64' : 'x64'
  return fetchNode({
    name: `node-linux-${arch}`,
    version: oldestNodeVersion,
    integrity: digests[arch],
  })
}
