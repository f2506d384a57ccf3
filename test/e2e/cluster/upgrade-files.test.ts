// Tests the way of a real executable from the CLI to a worker behind NAT, while the manager that
// received the upload is lost.

import { appendFileSync, copyFileSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { ApiClient } from '../../../agent/cli/api.ts'
import { openAgentFile } from '../../../agent/upgrade/files/identify.ts'
import { run } from '../../../scripts/process.ts'
import { startInstalled } from '../../support/executables.ts'
import { openLab } from '../../support/lab.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
lab.host(3).putBehindNat()
const agents = await Promise.all(lab.hosts.map((host) => startInstalled(host)))
const [first, second, , worker] = agents
const cluster = new Cluster({ lab, agents, engines: [] })
await cluster.must(0, 'swarm', 'init')
for (const [index, role] of ['manager', 'manager', 'worker'].entries()) {
  await cluster.must(index + 1, 'join', await cluster.must(0, 'token', role, '-q'))
}
await cluster.awaitNodes((lines) => lines.filter(({ manager }) => manager !== '').length === 3)

const path = join(lab.directory, 'new')
copyFileSync(first.installedPath, path)
appendFileSync(path, 'a signature')

t.test('the stamp of the build agrees with what the executable prints', async (t) => {
  const { file, handle } = await openAgentFile(path)
  await handle.close()
  const printed = await cluster.must(0, 'version')
  t.match(printed, file.version)
  t.match(printed, file.commit)
})

t.test('a client that is still sending receives the error of its upload', async (t) => {
  const api = new ApiClient(first.url)
  t.teardown(() => api.close())
  const route = `/skep/upgrade/files/${'0'.repeat(64)}`
  const body = { Size: 1, Hashes: Buffer.alloc(16).toString('base64') }
  await api.post(`${route}/begin`, { body })
  async function* endless(): AsyncGenerator<Uint8Array> {
    for (;;) yield Buffer.alloc(1_000_000, 1)
  }
  await t.rejects(api.post(`${route}/finish`, { stream: endless() }), /blocks are invalid/)
})

t.test('a worker behind NAT gets the file after the loss of the first manager', async (t) => {
  const host = hasSsh ? first.url.replace('unix://', prepareSsh(t).url) : first.url
  const words = ['--host', host, 'upgrade', '--detach', '--monitor', '0s', '--node', 'n4', path]
  await worker.stop()
  const result = await run(first.installedPath, words, { timeoutMs: 240_000 })
  t.match(result, { code: 0, stdout: /Uploaded .*, \d+(\.\d+)? ?kB sent/, stderr: /^$/ })
  await lab.host(0).powerOff()
  await worker.start()
  await waitFor(
    {
      what: 'upgraded worker',
      timeoutMs: 240_000,
      everyMs: 500,
      describe: async () => `${(await cluster.cli(1, 'upgrade')).stdout}${worker.log()}`,
    },
    async () => /n4 .*done/i.test((await cluster.cli(1, 'upgrade')).stdout),
  )
  t.ok(readFileSync(worker.installedPath).equals(readFileSync(path)))
  t.equal(readdirSync(join(second.stateDirectory, 'upgrade-files')).length, 1)
})
