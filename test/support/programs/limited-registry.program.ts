// Runs a registry that behaves like Docker Hub, and prints each request. Every repository in the
// arguments has the tag 1, which is an index of two platforms with a busybox image.
//
//   limited-registry.program.ts HOST PORT MODE_FILE REPOSITORY...
//
// The file holds the current mode: "limited" for the pull limit, "brief" for one 429 at each path, or
// any other word for a registry that works.

import { readFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { architectureName } from '../../../agent/containers/images/platform.ts'
import { imageArchive, shellImage } from '../images/images.ts'
import { type Intercept, startRegistry } from '../images/local-registry.ts'
import { tarOf } from '../images/tar.ts'

const [host = '', port = '', modePath = '', ...repositories] = process.argv.slice(2)
const refused = new Set<string>()
const intercept: Intercept = ({ method, url = '' }, response) => {
  console.log(`${method} ${url}`)
  const mode = readFileSync(modePath, 'utf8')
  const isLimited = mode === 'limited' && url.includes('/manifests/')
  const isBrief = mode === 'brief' && url !== '/v2/' && !refused.has(`${method} ${url}`)
  if (!isLimited && !isBrief) return false
  if (isBrief) refused.add(`${method} ${url}`)
  const message = isBrief ? 'retry-after: 1.2ms' : 'You have reached your pull rate limit.'
  const limit = isBrief ? {} : { 'RateLimit-Limit': '100;w=21600' }
  response.writeHead(429, { 'Content-Type': 'application/json', ...limit })
  response.end(JSON.stringify({ errors: [{ code: 'TOOMANYREQUESTS', message }] }))
  return true
}
const registry = await startRegistry({ teardown: () => undefined }, intercept, undefined, {
  host,
  port: Number(port),
})
const layerOf = (plain: Uint8Array) => ({ plain, packed: gzipSync(plain, { level: 1 }) })
const shell = layerOf(imageArchive(shellImage()))
for (const name of repositories) {
  const layers = [shell, layerOf(tarOf([{ path: 'name', content: name }]))]
  registry.pushIndex(name, '1', {
    s390x: registry.push(name, 'other', layers, 's390x'),
    [architectureName()]: registry.push(name, 'own', layers),
  })
}
console.log('ready')
