// Tests that each way in which Docker reports a failed image load is detected.

import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import t from 'tap'
import { DockerClient } from '../../../../agent/containers/docker/docker-client.ts'
import { createDockerImageExchange } from '../../../../agent/containers/docker/docker-image-exchange.ts'
import { realDisk } from '../../../../agent/storage/disk.ts'
import { present } from '../../../../core/base/assert.ts'
import { parseImage } from '../../../../core/spec/image.ts'
import { savedImage } from '../../../support/images/image-store.ts'

const failures = [
  { error: 'no room' },
  { errorDetail: { message: 'no room' } },
  { stream: 'Error unpacking image app:1: no room\n' },
]

for (const line of failures) {
  t.test(`a load that reports a failure in ${Object.keys(line)} leaves no image`, async (t) => {
    const directory = mkdtempSync(join(tmpdir(), 'skep-exchange-'))
    const asked: string[] = []
    const engine = createServer((request, response) => {
      asked.push(`${request.method} ${request.url}`)
      response.writeHead(request.url?.endsWith('/json') ? 404 : 200, { 'api-version': '1.44' })
      request.resume().on('end', () => response.end(`${JSON.stringify(line)}\n`))
    }).listen(join(directory, 's'))
    await once(engine, 'listening')
    const client = new DockerClient(join(directory, 's'))
    t.teardown(async () => {
      await client.close()
      engine.close()
      rmSync(directory, { recursive: true })
    })
    const archive = savedImage({ layers: [new Uint8Array(1_024)], names: ['app:1'] })
    const image = present(parseImage('app:1'), 'an image')
    const images = createDockerImageExchange(client, { disk: realDisk, directory })
    const options = { image, isTrusted: true, signal: AbortSignal.timeout(30_000) }
    await t.rejects(images.take(Readable.from([archive]), options), {
      code: 'engine',
      message: /no room/,
    })
    t.match(asked.at(-1), /^DELETE .*app%3A1$/)
  })
}

t.test('the failed export of an image without layers names the remedy', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-exchange-'))
  const engine = createServer((request, response) => {
    const isExport = request.url?.endsWith('/get')
    response.writeHead(isExport ? 500 : 200, { 'api-version': '1.44' })
    response.end(JSON.stringify(isExport ? { message: 'empty export - not implemented' } : {}))
  }).listen(join(directory, 's'))
  await once(engine, 'listening')
  const client = new DockerClient(join(directory, 's'))
  t.teardown(async () => {
    await client.close()
    engine.close()
    rmSync(directory, { recursive: true })
  })
  const images = createDockerImageExchange(client, { disk: realDisk, directory })
  await t.rejects(
    images.export(present(parseImage('app:1'), 'an image'), AbortSignal.timeout(30_000)),
    {
      message: /without layers; add a file/,
    },
  )
})
