// Tests the limits of the logs of tasks on Docker, with different settings of the daemon.

import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const config = { 'log-driver': 'json-file', 'log-opts': {} }
const engine = await startEngine(lab.host(0), { config })
await importImage(engine, shellImage('shell'))
const agent = await startAgent(lab.host(0), { engine })
await agent.mustCli('swarm', 'init', '--acme', 'off')
const must = (...args: readonly string[]): Promise<string> =>
  mustDocker({ host: engine.url }, ...args)

/** Runs a task, and returns the log settings of its container. */
async function settingsOf(name: string, ...flags: readonly string[]): Promise<string> {
  const once = ['--detach', '--no-resolve-image', '--restart-condition', 'none']
  await agent.mustCli('service', 'create', '--name', name, ...once, ...flags, 'shell:1', 'true')
  const filters = ['--filter', `name=${name}.1`, '--filter', 'status=exited']
  const find = async (): Promise<string | false> => (await must('ps', '-aq', ...filters)) || false
  const id = await waitFor({ what: name, timeoutMs: 60_000 }, find)
  return await must(
    'inspect',
    '--format',
    '{{with .HostConfig.LogConfig}}{{.Type}} {{.Config}}{{end}}',
    id,
  )
}

t.test('logs are rotated unless the service names a driver', async (t) => {
  for (const name of ['first', 'second'])
    t.equal(await settingsOf(name), 'json-file map[max-file:3 max-size:10m]')
  t.equal(await settingsOf('own', '--log-driver', 'json-file'), 'json-file map[]')
  t.notMatch(await agent.mustCli('service', 'inspect', 'first'), 'max-size')
})

t.test("the daemon's settings prevail after it has restarted", async (t) => {
  const cases = [
    ['json-file', { 'max-size': '1g' }, 'json-file map[max-size:1g]'],
    ['json-file', { 'max-file': '7' }, 'json-file map[max-file:7 max-size:10m]'],
    ['local', {}, 'local map[]'],
  ] as const
  for (const [at, [driver, options, expected]] of cases.entries()) {
    await engine.stop()
    config['log-driver'] = driver
    config['log-opts'] = options
    await engine.start()
    for (const name of ['first', 'second']) t.equal(await settingsOf(`${name}-${at}`), expected)
  }
})
