// Tests that an orderly restart of an agent replaces no task, that the agent exits whatever is
// open, and that containers which mount the agent's socket keep their access.

import { connect } from 'node:net'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 3, workers: 2 })
const [worker, witness] = [3, 4]
const create = (name: string, ...flags: readonly string[]): Promise<string> =>
  cluster.must(0, 'service', 'create', '--detach', '--name', name, ...flags, web1)
const onWorker = ['--constraint', 'node.hostname==n4']
const mount = `type=bind,source=${cluster.agent(worker).socket}`
await create('web', '--mode', 'global', '--constraint', 'node.hostname!=n5')
await create(
  'watcher',
  ...[...onWorker, '--read-only', '--mount', `${mount},target=/run/docker.sock,readonly`],
  ...['--mount', `${mount},target=/second socket`],
)
await cluster.awaitRunning('web', 4)
await cluster.awaitRunning('watcher', 1)

function awaitStatus(place: number, status: string, index: number): Promise<unknown> {
  const name = cluster.lab.host(place).name
  return cluster.awaitNodes(
    (lines) => lines.some((line) => line.hostname === name && line.status === status),
    { index },
  )
}

/** Waits until the leader has marked a killed node as down, which takes the usual grace period. */
async function outlastUsualGrace(index: number): Promise<void> {
  await awaitStatus(witness, 'Ready', index)
  await cluster.agent(witness).kill()
  await awaitStatus(witness, 'Down', index)
  await cluster.agent(witness).start()
}

t.test('a restarting worker keeps its tasks, even if the leader restarts as well', async (t) => {
  const before = await cluster.tasks()
  const leader = await cluster.leader()
  const other = (leader + 1) % 3
  await cluster.agent(worker).stop()
  await cluster.agent(leader).stop()
  for (const place of [worker, leader]) await awaitStatus(place, 'Restarting', other)
  await outlastUsualGrace(other)
  const restarting = (await cluster.nodes(other)).filter(({ status }) => status === 'Restarting')
  t.equal(restarting.length, 2, 'both nodes are still restarting')
  t.match(await cluster.cli(other, 'status'), { code: 1, stdout: /n4 is restarting its agent/ })
  for (const place of [worker, leader]) await cluster.agent(place).start()
  await cluster.awaitAllReady()
  t.same(await cluster.tasks(), before)
})

t.test('a container keeps a working socket after a restart and after a crash', async (t) => {
  const before = await cluster.running('watcher')
  for (const how of ['stop', 'kill'] as const) {
    await cluster.agent(worker).restart(how)
    for (const path of ['/run/docker.sock', '/second socket']) {
      await waitFor({ what: `response on ${path}`, timeoutMs: 30_000 }, async () => {
        return (await cluster.pingFrom(worker, 'watcher', path)) === 'OK'
      })
    }
    if (how === 'kill') continue
    await cluster.awaitAllReady()
    t.same((await cluster.running('watcher'))[0]?.ID, before[0]?.ID, 'the task is the same')
    const mounts = await cluster.must(0, 'exec', 'watcher.1', 'cat', '/proc/mounts')
    t.match(mounts.match(/ \/run\/docker\.sock \S+ r[ow]/g), { length: 1, 0: / ro$/ })
  }
  await cluster.awaitAllReady()
})

t.test('status reports a mount of the socket that cannot be replaced', async (t) => {
  const agent = cluster.agent(witness)
  // The tmpfs hides the mount, so that its path no longer leads to it.
  const script = `mkdir "$1"; touch "$1/s"; mount --bind "$2" "$1/s"; mount -t tmpfs none "$1"; echo mounted; exec sleep 1000`
  const words = ['sh', '-ec', script, 'sh', `${agent.host.directory}/hidden`, agent.socket]
  const holder = agent.host.start('holder', ['unshare', '--mount', ...words])
  t.teardown(() => holder.kill())
  await waitFor({ what: 'mount', timeoutMs: 30_000 }, () => holder.log().includes('mounted'))
  await agent.restart()
  const status = await waitFor({ what: 'report of the mount', timeoutMs: 60_000 }, async () => {
    const ended = await agent.cli('status')
    return ended.stdout.includes("containers have lost the agent's socket") && ended
  })
  t.match(status, { code: 1, stdout: 'agent service update --force' })
})

t.test('a task that needs a lease keeps its container during a restart', async (t) => {
  await create('single', ...onWorker, '--label', 'skep.on-disconnect=stop')
  const [before] = await cluster.awaitRunning('single', 1)
  await cluster.agent(worker).stop()
  await outlastUsualGrace(0)
  await cluster.agent(worker).start()
  await cluster.awaitAllReady()
  const pid = before?.Status.ContainerStatus?.PID
  t.match(await cluster.running('single'), [{ ID: before?.ID }])
  t.equal((await cluster.lab.host(worker).run(['test', '-d', `/proc/${pid}`])).code, 0)
  await cluster.must(0, 'service', 'rm', 'single')
})

t.test('the agent exits although commands, streams and slow clients are open', async (t) => {
  const agent = cluster.agent(worker)
  const [task] = await cluster.awaitRunning('watcher', 1)
  const id = task?.Status.ContainerStatus?.ContainerID ?? ''
  await agent.mustCli('container', 'exec', '--detach', id, 'sleep', '1001')
  const clients = [
    ['container', 'exec', id, 'sleep', '1002'],
    ['container', 'logs', '--follow', id],
    ['events'],
  ].map((words, at) =>
    agent.host.start(`client-${at}`, [...agentCommand(), ...words], { AGENT_HOST: agent.url }),
  )
  const unfinished = [
    'GET /info HTTP/1.1\r\nHo',
    'POST /images/load HTTP/1.1\r\nHost: agent\r\nContent-Length: 100000\r\n\r\nx',
    `POST /containers/${id}/attach?stream=1&stdout=1 HTTP/1.1\r\nHost: agent\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n`,
  ].map((text) => {
    const socket = connect(agent.socket).on('error', () => undefined)
    socket.write(text)
    return socket
  })
  t.teardown(async () => {
    for (const socket of unfinished) socket.destroy()
    await Promise.all(clients.map((client) => client.kill()))
  })
  await waitFor({ what: 'attached command', timeoutMs: 30_000 }, async () => {
    return (await agent.mustCli('container', 'exec', id, 'ps')).includes('sleep 1002')
  })
  t.same(await agent.stop(), { code: 0, signal: null })
  t.notMatch(agent.log(), 'agent.stop-timed-out')
})
