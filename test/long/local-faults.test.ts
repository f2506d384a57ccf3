// Checks that a hung file server, a stalled agent and a dropout affect only what depends on them.

import { mkdirSync } from 'node:fs'
import t from 'tap'
import { openBareCluster } from '../e2e/support/bare-cluster.ts'
import { hungMountCommand } from '../support/hung-mount.ts'
import { waitFor } from '../support/wait.ts'

const timeoutMs = 120_000
const cluster = await openBareCluster(t, { managers: 1, workers: 2 })
const [manager, worker] = [cluster.agent(0), cluster.agent(2)]

function create(name: string, ...flags: string[]): Promise<string> {
  return manager.mustCli(
    ...['service', 'create', '--detach', '--no-resolve-image', `--name=${name}`, ...flags],
    'nigelpoulton/ddd-web:1.0',
  )
}

function listTasks(): Promise<string> {
  const format = '--format={{.Node}} {{.ID}}'
  return manager.mustCli('service', 'ps', '--filter=desired-state=running', format, 'web')
}

function awaitOutput(args: readonly string[], pattern: RegExp): Promise<string> {
  let last = ''
  return waitFor({ what: String(pattern), timeoutMs, describe: () => last }, async () => {
    last = (await manager.cli(...args)).stdout
    return pattern.test(last) && last
  })
}

function awaitWorker(state: 'Ready' | 'Down'): Promise<string> {
  return awaitOutput(['node', 'ls', '--format={{.Hostname}} {{.Status}}'], RegExp(`n3 ${state}`))
}

await create('web', '--replicas=3', '--publish=8000:8080')
await cluster.awaitRunning('web', 3, { timeoutMs })
const tasks = await listTasks()

t.test('a bind mount on a hung file server blocks only its own task', async (t) => {
  const share = `${cluster.lab.directory}/share`
  mkdirSync(share)
  const mount = manager.host.start('mount', hungMountCommand(share))
  t.teardown(() => mount.kill())
  await waitFor({ what: 'the mount', timeoutMs }, () => mount.log().includes('mounted'))
  const onManager = '--constraint=node.hostname==n1'
  await create('files', onManager, `--mount=type=bind,source=${share}/files,target=/files`)
  await create('other', onManager, '--publish=8001:8080')
  await cluster.awaitRunning('other', 1, { timeoutMs })
  t.match(await manager.host.fetch('http://127.0.0.1:8001'), '1.0')
  t.match(await awaitOutput(['status'], /share\/files/), /did not respond|not respond/)
  await manager.mustCli('service', 'rm', 'files', 'other')
  t.equal(await listTasks(), tasks)
})

t.test('a dropout replaces no task, and leaves a note', async (t) => {
  worker.host.block('in')
  await awaitWorker('Down')
  worker.host.unblock('in')
  await awaitOutput(['status'], /no problems.*n3 had 1 dropout/s)
  t.equal(await listTasks(), tasks)
})

/** Drops the packets of the worker's present connections, and waits for its next session. */
async function forgetConnections(): Promise<void> {
  // A dial from the previous dropout could otherwise replace the connection without a new session.
  const stdout = await waitFor({ what: 'the end of all dials', timeoutMs }, async () => {
    const sockets = await worker.host.run(['ss', '-Htn'])
    return !sockets.stdout.includes('SYN-') && sockets.stdout
  })
  const ports = [...stdout.matchAll(/:(\d+)\s+\S+:(\d+)/g)].map((each) => each.slice(1))
  if (ports.length === 0) throw new Error('the worker has no connection')
  const logged = worker.log().length
  for (const [own, other] of ports) {
    const rule = `iptables -I INPUT -p tcp --sport ${other} --dport ${own} -j DROP`
    await worker.host.run(rule.split(' '))
  }
  const describe = (): string => worker.log().slice(logged)
  await waitFor({ what: 'a new session', timeoutMs, describe }, () =>
    describe().includes('session.open'),
  )
  await awaitWorker('Ready')
}

t.test('a worker whose connections a NAT has forgotten keeps its tasks', async (t) => {
  await forgetConnections()
  t.equal(await listTasks(), tasks)
})

t.test('the worker dials again without waiting for a retransmission', async (t) => {
  // A connection that opens during a dropout has a long timeout. This route gives one to the next connection.
  const { stdout } = await worker.host.run(['ip', 'route', 'get', manager.host.address])
  const route = [manager.host.address, 'dev', /dev (\S+)/.exec(stdout)?.[1] ?? '']
  await worker.host.run(['ip', 'route', 'add', ...route, 'rto_min', '120s'])
  await forgetConnections()
  await worker.host.run(['ip', 'route', 'del', ...route])
  t.match((await worker.host.run(['ss', '-Htni'])).stdout, /rto:120000/)
  const logged = worker.log().length
  await forgetConnections()
  t.notMatch(worker.log().slice(logged), 'peer.down', 'the old connection has not timed out')
  t.equal(await listTasks(), tasks)
})

t.test('a stall of the agent leaves a note', async (t) => {
  process.kill(worker.pid, 'SIGSTOP')
  await awaitWorker('Down').finally(() => process.kill(worker.pid, 'SIGCONT'))
  await awaitOutput(['status'], /no problems.*The agent or a disk on .*n3 \(up to .* stalled/s)
  t.equal(await listTasks(), tasks)
})

t.test('a displaced replica returns to its node', async (t) => {
  const format = ['service', 'ps', '--filter=desired-state=running', '--format={{.Node}}', 'web']
  worker.host.cut()
  await awaitOutput(format, /^(n[12]\n){3}$/)
  worker.host.repair()
  await awaitWorker('Ready')
  await awaitOutput(format, /^(?=.*n3)(n\d\n){3}$/s)
  await cluster.awaitRunning('web', 3, { timeoutMs })
  t.same((await manager.mustCli(...format)).split('\n').sort(), ['n1', 'n2', 'n3'])
})
