// Tests that `agent status` exits with 0 only while the cluster is healthy, on a manager and on a
// worker, and that each problem clears when it is over.

import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { recordCrash } from '../../../agent/storage/crash-record.ts'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const start = (index: number) => startAgent(lab.host(index), { startTimeoutMs: 120_000 })
const [manager, worker, other] = [await start(0), await start(1), await start(2)]
// With this heartbeat period, the leader does not mark a node as down during the test.
await manager.mustCli('init', '--dispatcher-heartbeat', '20s')
const token = await manager.mustCli('token', 'worker', '-q')
for (const agent of [worker, other]) await agent.mustCli('join', token)

/** Waits until the status matches the pattern, and checks that the exit code agrees with it. */
async function awaitStatus(agent: Agent, pattern: RegExp): Promise<string> {
  let last: ProcessResult | undefined
  const what = `status like ${pattern} on ${agent.host.name}`
  const { code, stdout } = await waitFor(
    { what, timeoutMs: 90_000, everyMs: 300, describe: () => JSON.stringify(last) },
    async () => {
      last = await agent.cli('status')
      return pattern.test(last.stdout) && last
    },
  )
  if (code !== (healthy.test(stdout) ? 0 : 1)) throw new Error(`exit code ${code} for ${stdout}`)
  return stdout
}

const healthy = /^(Cluster )?n\d: no problems\n/

async function awaitHealthy(): Promise<void> {
  for (const agent of [manager, worker]) await awaitStatus(agent, healthy)
}

t.test('a deployment fails the status calmly until its task is healthy', async (t) => {
  await awaitHealthy()
  const archive = join(manager.host.directory, 'shell.tar')
  writeFileSync(archive, imageArchive(shellImage()))
  await manager.mustCli('image', 'import', archive, 'shell:1')
  const gate = join(manager.host.directory, 'gate')
  mkdirSync(gate)
  await manager.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', 'web'],
    ...['--constraint', 'node.hostname==n1', '--mount', `type=bind,src=${gate},dst=/gate`],
    ...['--health-cmd', 'test -e /gate/open', '--health-interval', '1s'],
    ...['--health-start-period', '5m', '--health-start-interval', '1s'],
    ...['shell:1', '/bin/sh', '-c', 'sleep 3600'],
  )
  t.match(
    await awaitStatus(manager, /health check/),
    /^Cluster n1: 1 change in progress\n\nweb: 0 of 1 task is running; web\.1 is starting and has not passed/,
  )
  t.notMatch(await awaitStatus(worker, /Services or nodes of the cluster are changing\./), 'web')
  const metrics = await manager.request({ path: '/skep/metrics?scope=cluster' })
  t.match(String(metrics.body), /^skep_conditions\{.*\} 0$/m)
  writeFileSync(join(gate, 'open'), '')
  await awaitHealthy()
})

t.test('a manager that has just started does not trust the stored state of a node', async (t) => {
  await manager.stop()
  await other.kill()
  await manager.start()
  t.match(await manager.cli('status'), { code: 1 })
  await awaitStatus(manager, /The leader is waiting for a report from n3,/)
  t.notMatch(await awaitStatus(worker, /Services or nodes of the cluster are changing\./), 'n3')
  await other.start()
  await awaitHealthy()
})

t.test(
  'a damaged file and a crash are reported everywhere until they are dealt with',
  async (t) => {
    await other.stop()
    const directory = join(other.stateDirectory, 'worker')
    writeFileSync(join(directory, 'mesh'), 'not a state file')
    recordCrash(other.stateDirectory, new Error('boom'))
    await other.start()
    const both = /(?=.*n3: \S+\/mesh could not be read)(?=.*n3: the agent crashed .*: boom\.)/s
    for (const agent of [manager, other]) await awaitStatus(agent, both)
    t.notMatch(await awaitStatus(worker, /2 problems: a node has a system problem\./), 'n3')
    for (const name of readdirSync(directory)) {
      if (name.includes('.damaged')) rmSync(join(directory, name))
    }
    t.match(await awaitStatus(manager, /^Cluster n1: 1 problem\n/), 'the agent crashed')
    await other.restart()
    await awaitHealthy()
  },
)

t.test('a worker fails while its managers have no quorum', async () => {
  await manager.mustCli('node', 'promote', 'n3')
  await awaitHealthy()
  await other.kill()
  await awaitStatus(worker, /cannot reach a leader|the cluster has no leader/)
  await other.start()
  await awaitHealthy()
  await manager.mustCli('node', 'demote', 'n3')
  await awaitHealthy()
  await awaitStatus(other, /^n3: no problems\n.*which is a worker/s)
})

t.test('a node that has left is a problem until the suggested command is run', async (t) => {
  await other.mustCli('leave')
  const text = await awaitStatus(manager, /n3 has left the cluster/)
  const [, command = ''] = /^ {2}agent (node update .*)$/m.exec(text) ?? []
  await awaitStatus(worker, /1 problem: a node has left\./)
  await manager.mustCli(...command.split(' '))
  t.match(await manager.cli('status'), { code: 0 })
})
