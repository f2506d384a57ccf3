// Tests how the files of a followed repository reach a container, with the executable as the
// deploying process and with the rights of the stack.

import { join } from 'node:path'
import t from 'tap'
import { createRepository } from '../../support/git-server.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const timeoutMs = 60_000
const cluster = await openBareCluster(t, { managers: 1, workers: 0 })
const { lab } = cluster
const program = join(import.meta.dirname, '../../support/programs/git-server.program.ts')
const { commit } = createRepository(lab.directory, 'shop')
const server = lab.host(0).start('git', [process.execPath, program, lab.directory, '8099'])
await waitFor({ what: 'git server', timeoutMs }, () => server.log().includes('listening'))
// The data directory must not outlive the host.
const mounted = await lab.host(0).run(['mount', '-t', 'tmpfs', 'tmpfs', '/var/lib'])
if (mounted.code !== 0) throw new Error(mounted.stderr)

const web = {
  image: web1,
  pull_policy: 'never',
  command: [
    'sh',
    '-c',
    'sh /conf/start >> /data/starts; echo $$(cat /data/starts); exec sleep 1000',
  ],
  volumes: ['./conf:/conf:ro', './data:/data'],
  stop_grace_period: '0s',
  deploy: { update_config: { monitor: '1s' } },
}

function awaitOutput(text: string, ...args: string[]): Promise<boolean> {
  let output = ''
  return waitFor({ what: text, timeoutMs, describe: () => output }, async () => {
    output = (await cluster.cli(0, ...args)).stdout
    return output.includes(text)
  })
}

t.test('relative mounts deliver the files of each commit and keep their data', async (t) => {
  const first = commit({
    'compose.yml': JSON.stringify({ 'x-skep-rules': 'compose', services: { web } }),
    'conf/start': 'echo one',
  })
  const follow = [
    'stack',
    'follow',
    'shop',
    'http://127.0.0.1:8099/shop',
    '-c',
    'compose.yml',
    '--yes',
    '--allow-host-access',
  ]
  t.match(await cluster.must(0, ...follow), 'bind:/var/lib/skep-projects/shop/data/data')
  await awaitOutput('| one\n', 'service', 'logs', 'shop_web')
  await awaitOutput(`main at ${first.slice(0, 7)}`, 'stack', 'ls')
  commit({ 'conf/start': 'echo two' })
  await cluster.must(0, 'stack', 'sync', 'shop')
  t.ok(await awaitOutput('| one two\n', 'service', 'logs', 'shop_web'))
})

t.test("a link to the manager's files is refused", async (t) => {
  const configs = await cluster.must(0, 'config', 'ls', '-q')
  const refused = commit({ 'conf/passwd': { link: '/etc/passwd' } })
  await cluster.cli(0, 'stack', 'sync', 'shop')
  await awaitOutput(`${refused.slice(0, 7)} failed`, 'stack', 'ls')
  t.match((await cluster.cli(0, 'status')).stdout, /conf\/passwd is a link/)
  t.equal(await cluster.must(0, 'config', 'ls', '-q'), configs)
})
