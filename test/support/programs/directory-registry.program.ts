// Runs a read-only registry at 127.0.0.1:5000 that serves the files of a directory, so that a test can
// move a tag on several hosts by replacing one file. A blob or a manifest is named by its digest, and a
// tag is the file REPOSITORY/manifests/TAG.
//
//   directory-registry.program.ts DIRECTORY

import { hash } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'

const [directory = ''] = process.argv.slice(2)

createServer(({ url = '' }, response) => {
  if (url === '/v2/') return void response.end('{}')
  const name = /sha256:\w+$|(?<=^\/v2\/)[\w/-]+\/manifests\/\w+$/.exec(url)?.[0]
  if (name === undefined || !existsSync(join(directory, name))) {
    response.writeHead(404, { 'Content-Type': 'application/json' })
    return void response.end(
      '{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}',
    )
  }
  const body = readFileSync(join(directory, name))
  response.writeHead(200, {
    'Content-Type': url.includes('/manifests/')
      ? 'application/vnd.oci.image.manifest.v1+json'
      : 'application/octet-stream',
    'Content-Length': body.length,
    'Docker-Content-Digest': `sha256:${hash('sha256', body)}`,
  })
  response.end(body)
}).listen(5000, '127.0.0.1', () => console.log('ready'))
