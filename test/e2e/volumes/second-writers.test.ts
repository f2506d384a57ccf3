// Tests that data keeps one writer when tools act on a task's container, and when a directory gets
// another name. The manager n1 has Docker, and the manager n2 has the built-in runtime.

import { mkdirSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { record } from '../../../core/base/loose-json.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Site } from '../support/compose-sites.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(0))
const [n1, n2] = await Promise.all([startAgent(lab.host(0), { engine }), startAgent(lab.host(1))])
const image = 'localhost/shell:1'
await Promise.all([n1, n2].map((agent) => importImage(agent, shellImage('localhost/shell'))))
await n1.mustCli('init', '--acme', 'off')
await n2.mustCli('join', await n1.mustCli('token', 'manager', '-q'))
const timeoutMs = 60_000
await waitFor({ what: 'two ready managers', timeoutMs }, async () => {
  return (await n2.mustCli('node', 'ls', '--format', '{{.Status}}')) === 'Ready\nReady'
})

/** The program counts its starts in the container's own files, and serves the count. */
const script = 'trap exit TERM; mkdir -p /w; printf x >>/w/index.html; httpd -h /w; sleep 1d & wait'
const command = ['sh', '-c', script]

function writeProject(agent: Agent, directory: string, db: object, rest: object = {}): void {
  const deploy = { placement: { constraints: [`node.hostname==${agent.host.name}`] } }
  const file = { services: { db: { image, command, deploy, ...db } }, ...rest }
  mkdirSync(agent.host.pathOf(`/srv/${directory}`), { recursive: true })
  writeFileSync(agent.host.pathOf(`/srv/${directory}/compose.yaml`), JSON.stringify(file))
}

function deploy(agent: Agent, directory: string, ...args: readonly string[]) {
  return new Site('Skep', [agent]).deploy(directory, args)
}

function must({ url }: Agent | Engine, ...args: readonly string[]): Promise<string> {
  return mustDocker({ host: url }, ...args)
}

async function writers(agent: Agent, stack: string): Promise<readonly string[]> {
  return (await new Site('Skep', [agent]).containers(stack, 'db')).map(({ id }) => id)
}

/** Waits until the stack's running task has the only running container, which is not `old`. */
function soleWriter(agent: Agent, stack: string, old = ''): Promise<string> {
  return waitFor({ what: `one writer of ${stack}`, timeoutMs }, async () => {
    const [id, ...others] = await writers(agent, stack)
    if (id === undefined || id === old || others.length > 0) return undefined
    const { Status } = record(await agent.json({ path: `/tasks/${id}` }))
    return record(Status)['State'] === 'running' ? id : undefined
  })
}

/** Makes Watchtower's requests, and returns the response to the creation of the copy. */
async function recreate(daemon: Agent | Engine, id: string) {
  const { Config, HostConfig, Name } = record(await daemon.json({ path: `/containers/${id}/json` }))
  await must(daemon, 'kill', '--signal', 'SIGTERM', id)
  await must(daemon, 'wait', id)
  await must(daemon, 'rm', '--force', id)
  const body = { ...record(Config), HostConfig: { Mounts: record(HostConfig)['Mounts'] } }
  return await daemon.request({ method: 'POST', path: `/containers/create?name=${Name}`, body })
}

async function onBoth(name: string, test: (t: Test, agent: Agent) => Promise<void>): Promise<void> {
  await t.test(name, { jobs: 2 }, async (t) => {
    for (const agent of [n1, n2]) t.test(agent.host.name, (t) => test(t, agent))
  })
}

await onBoth("requests on the agent's socket leave one writer", async (t, agent) => {
  const [stack, port] = agent === n1 ? ['hub1', 8081] : ['hub2', 8082]
  const name = `${stack}-main`
  const db = { container_name: name, restart: 'unless-stopped', volumes: ['d:/d'] }
  const healthcheck = { test: ['CMD', 'true'], interval: '1s' }
  writeProject(agent, stack, { ...db, healthcheck, ports: [`${port}:80`] }, { volumes: { d: {} } })
  t.has(await deploy(agent, stack), { code: 0 })
  const serves = (starts: string): Promise<unknown> =>
    waitFor({ what: `the response ${starts}`, timeoutMs }, async () => {
      const url = `http://127.0.0.1:${port}`
      return (await n1.host.run(['curl', '-s', '-m', '2', url])).stdout === starts
    })
  const first = await soleWriter(agent, stack)
  await serves('x')

  t.has(await docker({ host: agent.url }, 'restart', '--signal', 'NONE', name), { code: 1 })
  await must(agent, 'restart', name)
  await serves('xx')
  t.same(await writers(agent, stack), [first], 'a restart keeps the container')
  t.equal(await must(agent, 'exec', name, 'wget', '-qO-', 'db'), 'xx', 'it still resolves names')
  await must(agent, 'rename', first, 'renamed')
  await must(agent, 'restart', name)
  await serves('xxx')
  const updated = await docker({ host: agent.url }, 'update', '--restart', 'always', name)
  t.match(updated.stderr, '--restart-condition')

  await must(agent, 'stop', first)
  await must(agent, 'start', first)
  t.equal((await writers(agent, stack)).length, 1, 'start waits for the replacement')
  let id = await soleWriter(agent, stack, first)
  await serves('x')
  await must(agent, 'restart', first)
  await serves('xx')
  t.same(await writers(agent, stack), [id], 'an old ID leads to the current container')

  t.has(await recreate(agent, id), { status: 409 })
  id = await soleWriter(agent, stack, id)
  for (const args of [['rm', '--force'], ['kill']]) {
    await must(agent, ...args, id)
    id = await soleWriter(agent, stack, id)
  }
  const states = await agent.mustCli('service', 'ps', '--format={{.CurrentState}}', `${stack}_db`)
  t.equal(states.match(/Failed/g)?.length, 1, 'only the kill counts as a failure')
})
