// Tests that services depend on their registry as little as possible: an unchanged deployment makes no
// request that Docker Hub would count, and a service moves to another node while its registry is
// limited or down.
//
//   n1   manager with Docker's classic image store     n3   worker with the built-in runtime, behind NAT
//   n2   manager with the built-in runtime             n4   worker with Docker's classic image store
//                                                      n5   worker with Docker's containerd image store

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { engineRoot } from '../../../scripts/lab/engines.ts'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import {
  idleCommand,
  limitedAccess,
  limitedHost,
  startLimitedRegistry,
} from '../../support/images/limited-registry.ts'
import { openLab } from '../../support/lab.ts'
import { requestJson } from '../../support/unix-http.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 5, root: await engineRoot('trixie') })
t.teardown(() => lab.close())
lab.host(2).putBehindNat()
/** The agent of a Docker node has no flag for the registry, so it must use Docker's settings. */
async function withDocker(place: number, config: object = {}): Promise<Agent> {
  const engine = await startEngine(lab.host(place), { flags: limitedAccess.flags, config })
  return await startAgent(lab.host(place), { engine, env: limitedAccess.env })
}
const names = ['quota', 'absent', 'n3', 'n4', 'n5']
const [registry, manager, second, bare, classic, containerd] = await Promise.all([
  startLimitedRegistry(lab, names),
  withDocker(0),
  startAgent(lab.host(1), limitedAccess),
  startAgent(lab.host(2), limitedAccess),
  withDocker(3),
  withDocker(4, { features: { 'containerd-snapshotter': true } }),
])
const workers = [bare, classic, containerd]
await manager.mustCli('init')
await second.mustCli('join', await manager.mustCli('token', 'manager', '-q'))
const token = await manager.mustCli('token', 'worker', '-q')
await Promise.all(workers.map((agent) => agent.mustCli('join', token)))

const tasksOf = (service: string, format: string): Promise<string> =>
  manager.mustCli('service', 'ps', '--no-trunc', '--format', format, service)

async function awaitTasks(service: string, agents: readonly Agent[]): Promise<void> {
  const describe = (): Promise<string> => tasksOf(service, '{{.Node}} {{.CurrentState}} {{.Error}}')
  await waitFor({ what: `the tasks of ${service}`, timeoutMs: 90_000, describe }, async () => {
    const states = await describe()
    return agents.every(({ host }) => states.includes(`${host.name} Running`))
  })
}

function create(name: string, ...flags: readonly string[]): Promise<string> {
  const words = ['service', 'create', '--detach', '--name', name, ...flags]
  return manager.mustCli(...words, `${limitedHost}/${name}:1`, ...idleCommand)
}

await t.test('an unchanged deployment fetches no manifest, on any manager', async (t) => {
  const file = join(lab.directory, 'stack.yml')
  const image = `${limitedHost}/quota:1`
  writeFileSync(file, JSON.stringify({ services: { web: { image, deploy: { replicas: 0 } } } }))
  await manager.mustCli('stack', 'deploy', '-c', file, 'shop')
  const specOf = (): Promise<string> =>
    manager.mustCli('service', 'inspect', '--format', '{{json .Spec.TaskTemplate}}', 'shop_web')
  const spec = await specOf()
  t.match(spec, /quota:1@sha256:.*s390x/)
  t.same(registry.manifestRequests('GET'), ['GET /v2/quota/manifests/1'])
  await manager.restart()
  for (const agent of [manager, second]) {
    const asked = registry.manifestRequests('HEAD').length
    await agent.mustCli('stack', 'deploy', '-c', file, 'shop')
    await agent.mustCli('stack', 'diff', '-c', file, 'shop')
    await agent.mustCli('service', 'update', '--detach', '--image', image, 'shop_web')
    await mustDocker({ host: agent.url }, 'service', 'update', '-d', '--image', image, 'shop_web')
    t.equal(registry.manifestRequests('HEAD').length, asked + 4, agent.host.name)
    t.equal(await specOf(), spec)
  }
  // A followed stack is deployed through the same routes as with a deploy key.
  const key = await manager.mustCli('key', 'create', '-q', 'ci', '--role=deploy', '--stack=shop')
  const asked = registry.manifestRequests('HEAD').length
  const deploy = [...agentCommand(), 'stack', 'deploy']
  const { code, stderr } = await bare.host.run([
    'env',
    `AGENT_KEY=${key}`,
    ...deploy,
    '-c',
    file,
    'shop',
  ])
  t.equal(code, 0, stderr)
  t.equal(registry.manifestRequests('HEAD').length, asked + 1)
  t.equal(registry.manifestRequests('GET').length, 1)
  const path = `/distribution/${image}/json`
  const ofDocker = await requestJson({ socket: join(manager.host.directory, 'docker.sock'), path })
  t.strictSame(await manager.json({ path }), ofDocker)
})

await t.test('every runtime completes a pull despite brief rate limits', async (t) => {
  registry.setMode('brief')
  for (const { host } of workers) {
    await manager.mustCli('node', 'update', '--label-add', `${host.name}=yes`, host.name)
    await create(host.name, '--constraint', `node.labels.${host.name}==yes`)
  }
  for (const agent of workers) {
    await awaitTasks(agent.host.name, [agent])
    t.match(await tasksOf(agent.host.name, '{{.Image}} {{.Error}}'), /^\S+@sha256:\w+ ?$/)
  }
  await create('absent', '--replicas', '0')
})

/** Drains the node that has pulled the image of its service, and leaves one other node to run it. */
async function move(t: Test, from: Agent, to: Agent): Promise<void> {
  const service = from.host.name
  await manager.mustCli('node', 'update', '--label-add', `${service}=yes`, to.host.name)
  await manager.mustCli('node', 'update', '--availability', 'drain', service)
  await awaitTasks(service, [to])
  await manager.mustCli('node', 'update', '--availability', 'active', service)
  t.equal(await tasksOf(service, '{{.Error}}'), '', `no task of ${service} has failed`)
}

await t.test('a service leaves a drained worker while the pull limit is reached', async (t) => {
  registry.setMode('limited')
  const count = registry.manifestRequests('GET').length
  await move(t, bare, classic)
  await move(t, classic, bare)
  t.equal(registry.manifestRequests('GET').length, count)
})

await t.test('a task that gets its image from nowhere names both causes', async (t) => {
  await manager.mustCli(
    'service',
    'update',
    '-d',
    '--replicas',
    '5',
    '--restart-condition',
    'none',
    'absent',
  )
  const errors = await waitFor({ what: 'five errors', timeoutMs: 90_000 }, async () => {
    const lines = (await tasksOf('absent', '{{.Error}}')).split('\n').filter((line) => line !== '')
    return lines.length === 5 ? lines : undefined
  })
  for (const error of errors)
    t.match(error, /rate limit.*log in.*; no reachable node has the image/)
})

await t.test('an image reaches every runtime while its registry is down', async (t) => {
  await registry.stop()
  await move(t, containerd, bare)
  // A manager is trusted without proof, so the managers receive the images last.
  const rounds = [
    { role: 'worker', agents: workers },
    { role: 'manager', agents: [manager, second] },
  ]
  for (const { role, agents } of rounds) {
    for (const { host } of workers) {
      const format = '{{.Spec.TaskTemplate.ContainerSpec.Image}}'
      const image = await manager.mustCli('service', 'inspect', '--format', format, host.name)
      const flags = ['--mode', 'global', '--constraint', `node.role==${role}`, '--no-resolve-image']
      const words = ['service', 'create', '-d', '--name', `${host.name}-${role}`, ...flags]
      await manager.mustCli(...words, image, ...idleCommand)
    }
    for (const { host } of workers) await awaitTasks(`${host.name}-${role}`, agents)
  }
  for (const agent of [manager, second, ...workers]) t.notMatch(agent.log(), 'image.not-from-node')
})
