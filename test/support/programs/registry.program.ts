// Runs a registry with one image on a lab host, and prints its address. The image's layers are the
// archives named in the arguments, or two small placeholder layers. REGISTRY_PORT selects the port.

import { readFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { startRegistry } from '../images/local-registry.ts'
import { tarOf } from '../images/tar.ts'

const address = { host: '127.0.0.1', port: Number(process.env['REGISTRY_PORT'] ?? 0) }
const registry = await startRegistry({ teardown: () => undefined }, undefined, undefined, address)
const archives = process.argv.slice(2).map((path) => readFileSync(path))
const small = ['low', 'high'].map((content) => tarOf([{ path: 'a', content }]))
const layers = archives.length > 0 ? archives : small
const pushed = layers.map((plain) => ({ plain, packed: gzipSync(plain) }))
registry.push('shop/web', '1', pushed)
console.log(`ready ${registry.host}`)
