// `stack deploy` of realistic files, against the requests that the docker CLI 28 made for the same ones,
// recorded on a socket (fixtures/stack-requests.json). REWRITE=1 records them again with the docker
// that is installed.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run as runProgram } from '../../../../scripts/process.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

const directory = join(import.meta.dirname, '../fixtures/stacks')
const fixture = join(import.meta.dirname, '../fixtures/stack-requests.json')
const env = { DB_NAME: 'shop', DEBUG: '1' }

/** What is deployed: each twice, so that the second time updates. */
const deployments: readonly (readonly string[])[] = [
  ['web.yml'],
  ['proxy.yml'],
  ['metrics.yml'],
  ['database.yml'],
  ['jobs.yml'],
  ['edge.yml'],
  ['web.yml', 'web.production.yml'],
]

interface Recorded {
  readonly files: readonly string[]
  /** Method and path with query -> bodies, in no order: docker's is that of a map. */
  readonly changes: readonly string[]
}

function argsOf(host: string, files: readonly string[]): readonly string[] {
  const paths = files.flatMap((file) => ['-c', join(directory, file)])
  return ['-H', host, 'stack', 'deploy', '--detach=true', ...paths, 'shop']
}

async function record(files: readonly string[]): Promise<Recorded> {
  const server = await startApiServer(stackRoutes())
  try {
    for (let round = 0; round < 2; round++) {
      const ended = await runProgram('docker', argsOf(server.host, files), {
        timeoutMs: 30_000,
        env: { PATH: process.env['PATH'], HOME: '/nowhere', ...env },
      })
      if (ended.code !== 0) throw new Error(`docker: ${files}: ${ended.stderr}`)
    }
    return { files, changes: changesOf(server.requests) }
  } finally {
    await server.close()
  }
}

if (process.env['REWRITE'] === '1') {
  const recorded: Recorded[] = []
  for (const files of deployments) recorded.push(await record(files))
  writeFileSync(fixture, `${JSON.stringify(recorded, null, 1)}\n`)
}

const recorded: readonly Recorded[] = JSON.parse(readFileSync(fixture, 'utf8'))

for (const { files, changes } of recorded) {
  t.test(`${files.join(' and ')}: what docker asks for is asked for`, async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    for (let round = 0; round < 2; round++) {
      const ended = await run(argsOf(server.host, files), { env, isReadingFiles: true })
      t.equal(ended.exitCode, 0, ended.err)
    }
    // Docker passes over the size of /dev/shm.
    const asked = changesOf(server.requests).map((each) => each.replace(/"ShmSize":\d+,/, ''))
    t.strictSame(asked, changes)
  })
}
