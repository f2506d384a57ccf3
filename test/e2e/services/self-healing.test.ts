// Checks that failed tasks are replaced, that tasks that cannot start report the reason, and that
// services survive a restart of the engine. test/core/machine/restarts.test.ts checks the policies.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, shell, web1 } from '../support/one-node.ts'

const node = await openOneNode(t)

t.test('a container that is killed is replaced', async (t) => {
  await node.create('five', '--replicas', '5', '--restart-delay', '100ms', web1)
  const before = await node.awaitRunning('five', { count: 5 })
  const [victim] = before
  // The PID belongs to the host's PID namespace, in which the engine also runs.
  const killed = await node.host.run(['kill', '-9', String(victim?.Status.ContainerStatus?.PID)])
  t.equal(killed.code, 0, killed.stderr)
  await waitFor({ what: 'failure of the killed task', timeoutMs: 10_000 }, async () => {
    return (
      (await node.tasks('five')).find((task) => task.ID === victim?.ID)?.Status.State === 'failed'
    )
  })
  const after = await node.awaitRunning('five', { count: 5 })
  const kept = after.filter((task) => before.some((old) => old.ID === task.ID))
  t.equal(kept.length, 4, 'the other tasks were not restarted')
  await node.awaitPs(
    'five',
    new RegExp(`^${victim?.ID}.* Failed .*"task: non-zero exit \\(137\\)"`),
  )

  const gone = kept[0]
  await node.engineMust('rm', '-f', gone?.Status.ContainerStatus?.ContainerID ?? '')
  await waitFor({ what: 'replacement of a removed container', timeoutMs: 20_000 }, async () => {
    const running = await node.running('five')
    return running.length === 5 && running.every((task) => task.ID !== gone?.ID)
  })
  t.pass('a container that was removed is replaced too')
  await node.remove('five')
})

t.test('a normal exit, a lack of memory and a failed health check are told apart', async (t) => {
  // Docker receives the OOM kill and the exit as separate events, so the shell outlives its child.
  const eat = '(x=a; while :; do x=$x$x; done); sleep 3; exit 137'
  const limits = ['--limit-memory', '16m', '--restart-condition', 'none']
  await node.create('hungry', ...limits, shell, 'sh', '-c', eat)
  const health = ['--health-interval', '200ms', '--health-retries', '2', '--health-timeout', '5s']
  await node.create('sick', '--restart-condition', 'none', ...health, '--health-cmd', 'false', web1)
  await node.create('well', ...health, '--health-cmd', 'test -e /tmp/ok || touch /tmp/ok', web1)
  await node.create('done', '--restart-condition', 'on-failure', shell, 'true')
  await node.awaitPs('done', /Shutdown +Complete /)
  await node.awaitPs('hungry', /Failed .*"task: non-zero exit \(137\): out of memory/)
  await node.awaitPs(
    'sick',
    /Failed .*"task(: non-zero exit \([1-9]\d*\))?: dockerexec: unhealthy container"/,
  )
  await node.awaitRunning('well', { count: 1 })
  t.match(await node.must('ps', '--format', '{{.Names}} {{.Status}}'), /well.* \(healthy\)/)
  await node.remove('hungry', 'sick', 'well', 'done')
})

t.test('a task that cannot start reports the reason', async (t) => {
  const other = node.host.start('other', ['busybox', 'httpd', '-f', '-p', '8083', '-h', '/tmp'])
  await waitFor({ what: 'other program on 8083', timeoutMs: 10_000 }, async () => {
    return (await node.host.run(['curl', '--silent', 'http://127.0.0.1:8083/'])).code === 0
  })
  await node.create('noimage', 'does/not:exist')
  const port = ['-p', 'mode=host,published=8083,target=8080']
  await node.create('taken', ...port, '--restart-delay', '1s', web1)
  await node.create('nocommand', shell, '/no/such/command')
  await node.create('nofolder', '--mount', 'type=bind,source=/no/such,target=/x', shell)
  await node.awaitPs('noimage', /Rejected .*"registry-1.docker.io refuses connections: /)
  await node.awaitPs(
    'taken',
    /Failed .*"starting container failed: .*0\.0\.0\.0:8083: bind: address already in use"/,
  )
  await node.awaitPs(
    'nocommand',
    /Failed .*"starting container failed: .*\/no\/such\/command.*no such file or directory/,
  )
  await node.awaitPs(
    'nofolder',
    /Pending .*"no suitable node .*: it needs bind source \/no\/such \(\S+: does not exist\)/,
  )
  await other.stop()
  await node.awaitRunning('taken', { count: 1, timeoutMs: 60_000 })
  t.pass('the task starts once its port is free')
  await node.remove('noimage', 'taken', 'nocommand', 'nofolder')
})

t.test('tasks run again after the engine crashes and restarts', async (t) => {
  await node.create('steady', '--replicas', '3', '-p', '8080:8080', '--restart-delay', '1s', web1)
  await node.awaitRunning('steady', { count: 3 })
  const url = `http://${node.host.address}:8080/`
  await waitFor({ what: 'page', timeoutMs: 10_000 }, () => node.client.fetch(url))

  await node.engine.kill()
  await waitFor({ what: 'warning about the engine in the log', timeoutMs: 20_000 }, () =>
    /WARN .*engine/.test(node.agent.log()),
  )
  t.match(await node.must('service', 'ls'), 'steady', 'the API responds while the engine is down')
  await node.engine.start()
  await node.awaitRunning('steady', { count: 3, timeoutMs: 60_000 })
  await waitFor({ what: 'three containers, no more', timeoutMs: 30_000 }, async () => {
    const text = await node.engineMust('ps', '--format', '{{.Names}}')
    return text.split('\n').length === 3
  })
  await waitFor({ what: 'page', timeoutMs: 20_000 }, () => node.client.fetch(url))
  await node.must('service', 'scale', '--detach', 'steady=4')
  await node.awaitRunning('steady', { count: 4 })
  t.pass('new tasks start after the engine has restarted')
})

t.test('containers that a graceful engine restart stops are replaced', async (t) => {
  const before = (await node.running('steady')).map((task) => task.ID)
  await node.engine.stop()
  await node.engine.start()
  const after = await node.awaitRunning('steady', { count: 4, timeoutMs: 60_000 })
  await waitFor({ what: 'four containers, no more', timeoutMs: 30_000 }, async () => {
    const text = await node.engineMust('ps', '--format', '{{.Names}}')
    return text.split('\n').length === 4
  })
  t.equal(new Set([...before, ...after.map((task) => task.ID)]).size, 8, 'all tasks are new')
  const url = `http://${node.host.address}:8080/`
  t.match(await waitFor({ what: 'page', timeoutMs: 20_000 }, () => node.client.fetch(url)), '1.0')
  await node.remove('steady')
})
