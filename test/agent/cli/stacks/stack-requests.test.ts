// Compares the requests of `stack deploy` for realistic files with requests recorded from Docker
// CLI 28 (fixtures/stack-requests.json). Set REWRITE=1 to record them again with the installed
// Docker CLI.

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

/** The sets of files to deploy. */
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
  /**
   * The method, path, query and body of each changing request. The list is sorted, because Docker's
   * order is random.
   */
  readonly changes: readonly string[]
}

function argsOf(host: string, files: readonly string[]): readonly string[] {
  const paths = files.flatMap((file) => ['-c', join(directory, file)])
  return ['-H', host, 'stack', 'deploy', '--detach=true', ...paths, 'shop']
}

async function record(files: readonly string[]): Promise<Recorded> {
  const server = await startApiServer(stackRoutes())
  try {
    const ended = await runProgram('docker', argsOf(server.host, files), {
      timeoutMs: 30_000,
      env: { PATH: process.env['PATH'], HOME: '/nowhere', ...env },
    })
    if (ended.code !== 0) throw new Error(`docker: ${files}: ${ended.stderr}`)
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
  t.test(`deploying ${files.join(' and ')} creates the same objects as Docker`, async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    const ended = await run(argsOf(server.host, files), { env, isReadingFiles: true })
    t.equal(ended.exitCode, 0, ended.err)
    // The specs are sent in one request, in which the secrets and configs have no IDs yet.
    const { Services, Networks } = server.requests.find(({ path }) => path.endsWith('/plan')).body
    const post = (path: string, body: object) => ({ method: 'POST', path, query: '', body })
    const asked = changesOf([
      ...server.requests.filter(({ path }) => /^\/(secret|config)s\/create/.test(path)),
      ...Networks.map((body) => post('/networks/create', body)),
      ...Services.map(({ Spec }) => post('/services/create', Spec)),
    ])
    // Docker ignores the size of /dev/shm.
    const plain = (each: string): string =>
      each.replace(/"(ShmSize|SecretID|ConfigID)":[^,]*,/g, '')
    t.strictSame(asked.map(plain), changes.map(plain))
  })
}
