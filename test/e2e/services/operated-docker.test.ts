// Checks that tasks survive what an operator does on Docker's own socket, and to Docker's service.
// test/core/machine/engine-away.test.ts checks which tasks keep their traffic.

import { renameSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { shell, web1 } from '../support/one-node.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const host = lab.host(1)
const engine = await startEngine(host, { config: { 'live-restore': true } })
await importTestImages(engine)

// This simulates what the agent sees of systemd. The output is that of systemd 252.
const [systemctl, statePath] = [join(host.directory, 'systemctl'), join(host.directory, 'unit')]
function setState(state: string): void {
  const socket = `Listen=${engine.socket} (Stream)\nActiveState=active\n`
  writeFileSync(`${statePath}.new`, `${socket}\nActiveState=${state}\n`)
  renameSync(`${statePath}.new`, statePath)
}
setState('inactive')
writeFileSync(systemctl, `#!/bin/sh\ncat ${statePath}\n`, { mode: 0o755 })
const stage = `mkdir -p /run/systemd/system; mount --bind ${systemctl} "$(command -v systemctl)"`
const staged = await host.run(['sh', '-ec', stage])
if (staged.code !== 0) throw new Error(staged.stderr)

const [manager, worker] = await Promise.all([startAgent(lab.host(0)), startAgent(host, { engine })])
await importTestImages(manager)
await manager.mustCli('init')

const docker = (...words: readonly string[]): Promise<string> =>
  mustDocker({ host: engine.url }, ...words)
const create = (name: string, role: string, ...words: readonly string[]): Promise<string> =>
  manager.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', '--stop-grace-period=1s'],
    ...[`--name=${name}`, `--constraint=node.role==${role}`, ...words],
  )
const tasksOf = (name: string): Promise<string> =>
  manager.mustCli('service', 'ps', '--no-trunc', '--format={{.CurrentState}} {{.Error}}', name)
const awaitTasks = (name: string, pattern: RegExp): Promise<unknown> =>
  waitFor({ what: `${pattern}`, timeoutMs: 60_000, describe: () => tasksOf(name) }, async () =>
    pattern.test(await tasksOf(name)),
  )
const containerOf = (name: string, status = 'running'): Promise<string> =>
  waitFor({ what: `a container of ${name}`, timeoutMs: 30_000 }, () =>
    docker('ps', '--all', '--quiet', `--filter=name=^${name}`, `--filter=status=${status}`),
  )
const awaitStatus = (pattern: RegExp): Promise<unknown> => {
  const describe = async (): Promise<string> => (await manager.cli('status')).stdout
  return waitFor({ what: `${pattern}`, timeoutMs: 40_000, describe }, async () =>
    pattern.test((await describe()).replaceAll(/\s+/g, ' ')),
  )
}

/** Reports whether the manager reaches `db` through the routing mesh and through the overlay. */
async function traffic(): Promise<readonly boolean[]> {
  const client = await manager.mustCli('container', 'ls', '--quiet', '--filter=name=client')
  const results = await Promise.all([
    lab.host(0).run(['curl', '--silent', '--max-time', '5', 'http://127.0.0.1:8080/']),
    manager.cli('exec', client, 'timeout', '5', 'wget', '-qO-', 'http://db:8080/'),
  ])
  return results.map(({ stdout }) => stdout.includes('version 1.0'))
}
const awaitTraffic = (): Promise<unknown> =>
  waitFor({ what: 'traffic', timeoutMs: 30_000, describe: () => tasksOf('db') }, async () =>
    (await traffic()).every(Boolean),
  )

t.test('the first connections may start a Docker that has not run yet', async () => {
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  setState('active')
  await manager.mustCli('network', 'create', '--driver=overlay', 'back')
  await create('client', 'manager', '--network=back', shell, 'sleep', '1000')
  await create('db', 'worker', '--network=back', '-p8080:8080', '--mount=src=data,dst=/data', web1)
  await awaitTraffic()
})

t.test('a request succeeds although Docker closes its connection immediately', async (t) => {
  const request = {
    method: 'POST',
    path: `/containers/${await containerOf('db')}/exec`,
    body: { Cmd: ['true'] },
  }
  const statuses = new Set<number>()
  for (let count = 0; count < 60; count++) statuses.add((await worker.request(request)).status)
  t.same([...statuses], [201])
})

t.test('a task that waits for its restart survives a prune', async (t) => {
  await manager.mustCli('network', 'create', '--driver=overlay', 'jobs')
  await create('job', 'worker', '--network=jobs', '--restart-delay=6s', shell, 'true')
  for (const [at, object] of ['system', 'network'].entries()) {
    await awaitTasks('job', new RegExp(`^Ready .*(\\nComplete .*){${at + 1}}`))
    t.match(await docker(object, 'prune', '--force'), /Deleted Networks:\njobs/)
  }
  await awaitTasks('job', /(Complete .*){3}/s)
  t.notMatch(await tasksOf('job'), /Failed|Rejected/)
  await manager.mustCli('service', 'rm', 'job')
})

t.test('a task that is disconnected from its network is replaced', async () => {
  await docker('network', 'disconnect', 'back', await containerOf('db'))
  await awaitTasks('db', /^Running .*\nFailed .*disconnected from one of its networks/)
  await awaitTraffic()
})

t.test('a stopped Docker gets no connection, and its database keeps serving', async (t) => {
  const id = await containerOf('db')
  const pid = await docker('inspect', '--format={{.State.Pid}}', id)
  setState('deactivating')
  await engine.stop()
  setState('inactive')
  // Like docker.socket, this listener stays when Docker has stopped.
  let connectionCount = 0
  const listener = createServer((socket) => {
    connectionCount++
    socket.destroy()
  })
  listener.listen(engine.socket).unref()
  await awaitStatus(/n2 has been down .* Docker was stopped; start it with/)
  t.strictSame(await traffic(), [true, true])
  t.match(await tasksOf('db'), /^Running /)
  t.match((await worker.cli('container', 'ls')).stderr, /Docker was stopped/)

  await host.run(['kill', '-9', pid])
  await awaitStatus(/when the container engine of n2 is running again/)
  t.equal(connectionCount, 0)

  listener.close()
  await engine.start()
  setState('active')
  await awaitTraffic()
})

t.test('a task with a lease ends when its node is cut off while Docker is stopped', async (t) => {
  await create('leased', 'worker', '--label=skep.on-disconnect=stop', shell, 'sleep', '1000')
  await awaitTasks('leased', /^Running /)
  const pid = await docker('inspect', '--format={{.State.Pid}}', await containerOf('leased'))
  const isAlive = async (): Promise<boolean> =>
    (await host.run(['grep', '-q', 'sleep', `/proc/${pid}/cmdline`])).code === 0
  setState('inactive')
  await engine.stop()
  t.ok(await isAlive())
  await manager.stop()
  await waitFor({ what: 'the end of the task', timeoutMs: 60_000 }, async () => !(await isAlive()))
})
