// Checks that a modern Compose file (fixtures/compose) deploys in the same way as the output of
// `docker compose config` 2.40 for that file (printed.yaml). Users often pipe that output into
// `stack deploy`. Run as root with REWRITE=1 to record it again with docker-compose from Debian
// forky.

import { mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { rootDirectory } from '../../../../scripts/lab/root-directory.ts'
import { run as runProgram } from '../../../../scripts/process.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

const directory = join(import.meta.dirname, '../fixtures/compose')
const printed = join(directory, 'printed.yaml')
/** The directory that contained the files when the output was recorded. */
const recordedDirectory = '/tmp/shop'

if (process.env['REWRITE'] === '1') {
  const root = await rootDirectory({ release: 'forky', packages: ['docker-compose'] })
  const inside = join(root, recordedDirectory)
  mkdirSync(inside)
  try {
    const script =
      'mount --bind "$1" "$2" && exec chroot "$3" sh -c "cd $4 && exec docker-compose config"'
    const ended = await runProgram(
      'unshare',
      ['--mount', 'bash', '-c', script, 'config', directory, inside, root, recordedDirectory],
      { timeoutMs: 60_000, env: { PATH: process.env['PATH'] } },
    )
    if (ended.code !== 0) throw new Error(ended.stderr)
    writeFileSync(printed, ended.stdout)
  } finally {
    rmdirSync(inside)
  }
}

const env = { TOKEN: 'a $b' }
/** The jobs service inherits the ports of web, which a manager would reject as a conflict. */
const ports = { 'ports.yaml': 'services: {jobs: {ports: !reset []}}' }

/** Deploys a file and returns all requests that change the cluster. */
async function deployed(t: Tap, path: string, files: Readonly<Record<string, string>> = {}) {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const words = ['-H', server.host, 'stack', 'deploy', '-c', path, '-c', 'ports.yaml']
  const ended = await run(words, { env, files: { ...files, ...ports }, isReadingFiles: true })
  t.equal(ended.exitCode, 0, ended.err)
  // A printed file has absolute paths, so its deployment records and looks up no paths of a project.
  const changes = changesOf(server.requests)
    .filter((each) => !each.startsWith('POST /skep/paths/find '))
    .map((each) => each.replace(/"io\.skep\.host-paths":"(\\.|[^"\\])*"/g, ''))
  return { changes, err: ended.err }
}

type Tap = Parameters<Parameters<typeof t.test>[1]>[0]

t.test(
  'a modern Compose file and the output of docker compose config deploy identically',
  async (t) => {
    const text = readFileSync(printed, 'utf8').replaceAll(recordedDirectory, directory)
    const ours = await deployed(t, join(directory, 'compose.yaml'))
    const theirs = await deployed(t, '/printed/compose.yaml', { '/printed/compose.yaml': text })
    t.strictSame(ours.changes, theirs.changes)
    t.notMatch(ours.err, '"docker stack" does not read this file')
    t.match(ours.err, /Skipping services whose profiles are not enabled: shell \(tools\)/)
    t.match(ours.err, 'Ignoring unsupported options: attach, develop, networks.priority\n')
  },
)

t.test('the output of stack config deploys identically to the original file', async (t) => {
  const path = join(directory, 'compose.yaml')
  const words = ['stack', 'config', '--escape-dollars', '-c', path, '-c', 'ports.yaml']
  const { out } = await run(words, { env, files: ports, isReadingFiles: true })
  t.match(out, 'a $$b')
  const again = await deployed(t, '/printed/compose.yaml', { '/printed/compose.yaml': out })
  t.strictSame(again.changes, (await deployed(t, path)).changes)
})
