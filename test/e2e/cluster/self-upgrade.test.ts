// Tests `agent upgrade` on two managers and a worker: bad input, a good file, a broken file, and
// rollbacks. No task may be replaced on the way, and open connections must survive.

import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Duplex } from 'node:stream'
import t from 'tap'
import { connectProgram } from '../../../agent/base/child.ts'
import type { UpgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { run } from '../../../scripts/process.ts'
import { startInstalled, writeVariant } from '../../support/executables.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { hasSsh, prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'
import {
  awaitEcho,
  awaitTrafficCount,
  echoService,
  holdConnections,
  trafficPids,
} from '../support/held-connections.ts'
import { web1 } from '../support/one-node.ts'

const lab = await openLab({ hosts: 3, expectsBugs: true })
t.teardown(() => lab.close())
const agents = await Promise.all(lab.hosts.map((host) => startInstalled(host)))
const cluster = new Cluster({ lab, agents, engines: [] })
await Promise.all(agents.map((agent) => importImage(agent, webImage('1.0'))))
await cluster.must(0, 'swarm', 'init')
await cluster.must(1, 'join', await cluster.must(0, 'token', 'manager', '-q'))
await cluster.must(2, 'join', await cluster.must(0, 'token', 'worker', '-q'))
await cluster.must(0, 'service', 'create', '--detach', '--name', 'web', '--mode', 'global', web1)
await cluster.must(0, 'swarm', 'update', '--acme', 'off')
await cluster.must(0, ...echoService('echo', 8001, '--constraint', 'node.hostname==n3'))
await cluster.awaitRunning('web', 3)
await awaitEcho('echo', lab.hosts)
const [n1, n3] = [lab.host(0), lab.host(2)]
const hold = () => holdConnections(n1, { name: 'echo', port: 8001, hosts: lab.hosts })
const endFirst = await hold()
let endSecond: typeof endFirst | undefined

const [good, broken] = [join(lab.directory, 'good'), join(lab.directory, 'broken')]
const newVersion = writeVariant(good)
writeVariant(broken, { fault: 'crash' })
/** The time limit is long, because a busy machine needs minutes to hash the executables. */
const upgradeOn = (host: string, ...args: readonly string[]) =>
  run(good, ['upgrade', '--host', host, ...args], { timeoutMs: 500_000 })
const upgrade = (...args: readonly string[]) => upgradeOn(cluster.agent(0).url, ...args)
const original = readFileSync(agents[0]?.installedPath ?? '')

/** Returns the process of each task, including the finished tasks. */
async function tasks(): Promise<readonly string[]> {
  const listed = (await cluster.agent(0).json({ path: '/tasks' })) as {
    readonly ID: string
    readonly Status: { readonly State: string; readonly ContainerStatus?: { readonly PID: number } }
  }[]
  return listed
    .map(({ ID, Status }) => `${ID} ${Status.State} ${Status.ContainerStatus?.PID}`)
    .sort()
}

function haveInstalled(file: Buffer): boolean {
  return agents.every(({ installedPath }) => readFileSync(installedPath).equals(file))
}

const firstTasks = await tasks()

t.test('bad input is rejected before anything is uploaded', async (t) => {
  const cases: readonly (readonly [readonly string[], RegExp])[] = [
    [['/bin/sh'], /is not Skep/],
    [['--node', 'n9', good], /node n9 not found/],
    [['--rollback', good], /--rollback cannot be used with a file/],
    [['--resume'], /has never been upgraded/],
  ]
  for (const [args, stderr] of cases)
    t.match(await upgrade(...args), { code: 1, stdout: /^$/, stderr })
  t.match(await upgrade(), { code: 0, stdout: /No upgrade has been started/ })
})

t.test('a good file reaches every node, and a command over SSH outlasts its agent', async (t) => {
  const { socket, url } = cluster.agent(0)
  const host = hasSsh ? `${prepareSsh(t).url}${socket}` : url
  const result = await upgradeOn(host, '--monitor', '0s', good)
  t.match(result, { code: 0, stdout: /The upgrade is complete: 3 of 3 nodes are done/ })
  t.ok(haveInstalled(readFileSync(good)))
  const { Nodes } = JSON.parse((await upgrade('--format', 'json')).stdout) as UpgradeProgress
  t.same(
    Nodes.map(({ To }) => To),
    [newVersion, newVersion, newVersion],
  )
  t.ok(Nodes.every(({ ReceivedBytes }) => ReceivedBytes < 3_000_000))
  t.match(await upgrade(`${agents[0]?.installedPath}.old`), {
    code: 1,
    stderr: /--allow-downgrade/,
  })
  for (const host of lab.hosts) t.equal((await trafficPids(host)).length, 2)
  const [old] = await trafficPids(n3)
  t.equal((await n3.run(['cat', `/proc/${old}/oom_score_adj`])).stdout, '1000\n')
  endSecond = await hold()
  const metrics = await cluster.agent(2).request({ path: '/skep/metrics?scope=node' })
  t.match(
    metrics.body,
    /^skep_ingress_connections\{[^}]*protocol="tcp"[^}]*\} 2$/m,
    'both processes count',
  )
})

t.test('a broken file is rolled back on the first node, and pauses the upgrade', async (t) => {
  t.match(await upgrade(broken), {
    code: 1,
    stdout: /n3: .*Rolled back: /,
    stderr: /The upgrade is paused, because it failed on n3/,
  })
  t.ok(haveInstalled(readFileSync(good)))
  t.match(await cluster.cli(1, 'status'), { code: 1, stdout: /is paused.*agent node logs n3/s })
  t.match(await upgrade('--rollback'), { code: 0, stdout: /no node was changed/ })
})

t.test('a file with a bug that the agent contains does not pass its trial', async (t) => {
  writeVariant(broken, { fault: 'bug' })
  t.match(await upgrade(broken), {
    code: 1,
    stdout: /n3: .*Rolled back: .*has a bug that affects the measurement of resource usage/,
  })
  t.ok(haveInstalled(readFileSync(good)))
  t.match(await upgrade('--rollback'), { code: 0, stdout: /no node was changed/ })
})

t.test(
  'a traffic process that crashes fails the trial, and displaces no earlier one',
  async (t) => {
    writeVariant(broken, { prelude: '// This makes the file differ from the installed one.' })
    const before = await awaitTrafficCount(n3, 2)
    const upgrading = upgrade('--monitor', '60s', broken)
    const onTrial = (await awaitTrafficCount(n3, 3)).at(-1) ?? ''
    await waitFor({ what: 'the new listener', timeoutMs: 60_000 }, async () => {
      return (await n3.run(['ss', '-Hltnp', 'sport = :8001'])).stdout.includes(`pid=${onTrial},`)
    })
    await n3.run(['kill', '-KILL', onTrial])
    t.match(await upgrading, { code: 1, stdout: /n3: .*Rolled back: .*its traffic process failed/ })
    t.same(await awaitTrafficCount(n3, 2), before)
    await awaitEcho('echo', [n3])
    t.same(await endFirst(), [], 'the connections have survived an upgrade and three failed trials')
    for (const host of lab.hosts) await awaitTrafficCount(host, 1)
    t.match(await upgrade('--rollback'), { code: 0, stdout: /no node was changed/ })
  },
)

const [program = '', ...enter] = n1.enter
/** A connection for plain HTTP requests, which the process before the rollback accepts. */
let kept: Duplex

async function keptRequest(): Promise<string> {
  kept.write('GET / HTTP/1.1\r\nHost: echo.lan\r\n\r\n')
  return String((await once(kept, 'data'))[0])
}

t.test('a rollback restores the previous executables', async (t) => {
  const client = `const s = require('node:tls').connect({ host: '${n3.address}', port: 443, servername: 'echo.lan', rejectUnauthorized: false })
    process.stdin.pipe(s).on('data', (data) => /^HTTP/.test(data) && process.stdout.write(data))`
  kept = connectProgram([program, ...enter, process.execPath, '-e', client])
  t.parent?.teardown(() => kept.destroy())
  t.match(await keptRequest(), /^HTTP\/1.1 200/)
  const result = await upgrade('--rollback', '--monitor', '0s')
  t.match(result, { code: 0, stdout: /The rollback is complete: 3 of 3 nodes are done/ })
  t.ok(haveInstalled(original))
  t.same(await tasks(), firstTasks)
})

t.test(
  'a new access rule reaches a retired process, and no process outlives its work',
  async (t) => {
    t.match(await keptRequest(), /^HTTP\/1.1 200/)
    await cluster.must(
      0,
      'service',
      'update',
      '--detach',
      '--label-add',
      'skep.host.allow=192.0.2.1',
      'echo',
    )
    await waitFor({ what: 'a refusal on the old connection', timeoutMs: 30_000 }, async () =>
      /^HTTP\/1.1 403/.test(await keptRequest()),
    )
    kept.end()
    t.same(await endSecond?.(), [])
    for (const host of lab.hosts) await awaitTrafficCount(host, 1)
    await cluster.must(0, 'service', 'rm', 'echo')
    for (const host of lab.hosts) await awaitTrafficCount(host, 0)
  },
)
