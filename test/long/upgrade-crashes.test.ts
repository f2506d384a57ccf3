// Tests `agent upgrade` with a file that crashes after its trial, with a slow disk, and with a file that
// locks the manager on which the command runs.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../scripts/process.ts'
import { Cluster } from '../e2e/support/cluster.ts'
import { builtAgent, startInstalled, writeVariant } from '../support/executables.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const agents = await Promise.all(lab.hosts.map((host) => startInstalled(host)))
const cluster = new Cluster({ lab, agents, engines: [] })
await cluster.must(0, 'swarm', 'init')
for (const at of [1, 2])
  await cluster.must(at, 'join', await cluster.must(0, 'token', 'worker', '-q'))

const file = join(lab.directory, 'new')
const upgrade = (...args: readonly string[]) =>
  run(builtAgent(), ['upgrade', '--host', cluster.agent(0).url, ...args], { timeoutMs: 500_000 })
const awaitOutput = (command: string, pattern: RegExp) =>
  waitFor({ what: `${pattern}`, timeoutMs: 300_000 }, async () =>
    pattern.test((await cluster.cli(0, command)).stdout),
  )
const crash = (at: number): void => writeFileSync(`${agents[at]?.installedPath}.crash`, '')
const prelude = `setInterval(() => {
  try { require('node:fs').unlinkSync(require('node:path').dirname(process.execPath) + '/agent.crash') } catch { return }
  throw new Error('a fault of the test')
}, 100).unref()`

t.test('a crash of an upgraded node pauses the upgrade until it is resumed', async (t) => {
  writeVariant(file, { prelude })
  const result = upgrade('--monitor', '10s', file)
  await awaitOutput('upgrade', /n2 .* done/)
  crash(1)
  t.match(await result, {
    code: 1,
    stdout: /n2: .*a fault of the test/,
    stderr: /paused, because it failed on n2.*--rollback/,
  })
  t.match(await upgrade('--resume', '--monitor', '0s'), { code: 0, stdout: /3 of 3 nodes/ })
})

t.test('after a later crash, status advises a rollback, which works', async (t) => {
  crash(0)
  await awaitOutput('status', /crashed on n1 and n2 since the upgrade.*--rollback/)
  t.match(await upgrade('--rollback'), { code: 0, stdout: /3 of 3 nodes/ })
  const original = readFileSync(builtAgent())
  t.ok(agents.every(({ installedPath }) => readFileSync(installedPath).equals(original)))
  t.notMatch((await cluster.cli(0, 'status')).stdout, 'crashed')
})

t.test('an upgrade succeeds if the old agent is slow to hand over its process', async (t) => {
  // The second record of a trial is written after the daemon has stopped.
  const slowDisk = `{
    const { promises } = require('node:fs')
    const { rename } = promises
    let count = 0
    promises.rename = async (from, to) => {
      const isSlow = require('node:fs').existsSync(require('node:path').dirname(process.execPath) + '/agent.slow')
      if (isSlow && String(to).endsWith('/upgrade.state') && ++count === 2) {
        await new Promise((resolve) => setTimeout(resolve, 16_000))
        console.error('the slow write has ended')
      }
      return rename(from, to)
    }
  }`
  writeVariant(file, { prelude: slowDisk })
  t.match(await upgrade('--monitor', '0s', '--node', 'n3', file), { code: 0 })
  writeFileSync(`${agents[2]?.installedPath}.slow`, '')
  writeVariant(`${file}-next`, { version: '1.0.0' })
  t.match(await upgrade('--monitor', '0s', '--node', 'n3', `${file}-next`), { code: 0 })
  t.match(cluster.agent(2).log(), 'the slow write has ended')
})

t.test('the command reports the failure of a file that locks its own manager', async (t) => {
  await cluster.must(0, 'swarm', 'update', '--autolock=true')
  writeVariant(file, { fault: 'crash' })
  t.match(await upgrade('--node', 'n1', file), {
    code: 1,
    stderr: /The upgrade failed on n1.*agent unlock/,
  })
})
