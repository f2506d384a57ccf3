// Tests that restarts of Docker and a small disk are not charged to the services of a Docker node.

import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const engine = await startEngine(host)
await importImage(engine, shellImage())
const agent = await startAgent(host, { engine })
await agent.mustCli('swarm', 'init')

const cli = (line: string): Promise<string> => agent.mustCli(...line.split(' '))

/** Waits until the service has a running task that is not in `seen`, and adds that task. */
async function awaitNewTask(service: string, seen: Set<string>): Promise<string> {
  const describe = (): Promise<string> => cli(`service ps --no-trunc ${service}`)
  const id = await waitFor({ what: 'a new task', timeoutMs: 60_000, describe }, async () => {
    const rows = await cli(`service ps --no-trunc --format {{.ID}}:{{.CurrentState}} ${service}`)
    return [...rows.matchAll(/^(\w+):Running/gm)]
      .map(([, id = '']) => id)
      .find((id) => !seen.has(id))
  })
  seen.add(id)
  return id
}

t.test('restarts of Docker use up no restart attempts, and crashes do', async (t) => {
  await cli(
    'service create --detach --name web --restart-condition on-failure --restart-max-attempts 1 --restart-delay 500ms skep/shell:1',
  )
  const seen = new Set<string>()
  await awaitNewTask('web', seen)
  await engine.stop()
  await engine.start()
  await awaitNewTask('web', seen)
  await host.powerOff()
  await host.powerOn()
  await engine.start()
  await agent.start()
  const kill = async (): Promise<void> => {
    const id = await awaitNewTask('web', seen)
    await engine.request({ method: 'POST', path: `/containers/web.1.${id}/kill` })
  }
  await kill()
  await kill()
  await waitFor({ what: 'the report of the last crash', timeoutMs: 60_000 }, async () =>
    (await agent.cli('status')).stdout.includes('will not be restarted'),
  )
  t.equal(seen.size, 4)
  await cli('service rm web')
})

t.test('the containers of finished tasks make room, and service logs says so', async (t) => {
  const { DockerRootDir } = (await engine.json({ path: '/info' })) as { DockerRootDir: string }
  await engine.stop()
  await host.run(['mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', DockerRootDir])
  await engine.start()
  await importImage(engine, shellImage())
  await agent.mustCli(
    ...'service create --detach --name loud --stop-grace-period 0s skep/shell:1 sh -c'.split(' '),
    'yes $(seq 500) | head -c 1000000; echo; echo done; sleep 1d',
  )
  const seen = new Set<string>()
  const first = await awaitNewTask('loud', seen)
  const logs = async (): Promise<string> => {
    const { stdout, stderr } = await agent.cli('service', 'logs', '--tail', '1', first)
    return stdout + stderr
  }
  await waitFor({ what: 'the log', timeoutMs: 60_000 }, async () => /done/.test(await logs()))
  await cli('service update --detach --force loud')
  await awaitNewTask('loud', seen)
  t.match(await logs(), /done/, 'the log is kept while there is space')
  await host.run(['sh', '-c', `head -c 54000000 /dev/zero > ${DockerRootDir}/ballast`])
  // The next task asks for space, so the test does not have to wait for the periodic check.
  await cli('service update --detach --force loud')
  await waitFor({ what: 'the notice', timeoutMs: 60_000, describe: logs }, async () =>
    (await logs()).includes('Skep removed the log of this finished task'),
  )
})
