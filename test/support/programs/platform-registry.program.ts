// Serves images at port 5000 of the address in its argument. `both:1` has the platforms amd64 and 386,
// and `narrow:1` and `single:1` have only 386. The program /bits of each image prints whether it has 32 or 64 bits.

import { gzipSync } from 'node:zlib'
import { i386Program } from '../i386-program.ts'
import { imageArchive, shellImage } from '../images/images.ts'
import { startRegistry } from '../images/local-registry.ts'

const address = { host: process.argv[2] ?? '127.0.0.1', port: 5000 }
const registry = await startRegistry({ teardown: () => undefined }, undefined, undefined, address)

function push(name: string, architecture: string): string {
  const content = architecture === '386' ? i386Program() : '#!/bin/sh\necho 64 bits\n'
  const files = [{ path: 'bits', mode: 0o755, content }, { path: name }]
  const plain = imageArchive({ ...shellImage(), files })
  return registry.push(name, '1', [{ plain, packed: gzipSync(plain, { level: 1 }) }], architecture)
}

registry.pushIndex('both', '1', { 386: push('both', '386'), amd64: push('both', 'amd64') })
registry.pushIndex('narrow', '1', { 386: push('narrow', '386') })
push('single', '386')
process.stdout.write('listening\n')
