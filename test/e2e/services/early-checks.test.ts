// Tests early health checks on the built-in runtime and on Docker. Each service first becomes healthy
// with a short interval, and then gets an interval of an hour, so that only an early check can pass.

import t, { type Test } from 'tap'
import { engineRoot, engines } from '../../../scripts/lab/engines.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const flags = ['--detach', '--no-resolve-image']
/** The variable CHECK of a service holds its test, and /checks counts the runs. */
const config = {
  Cmd: ['sh', '-c', 'trap exit TERM; touch /data/table; sleep 999 & wait'],
  Healthcheck: { Test: ['CMD-SHELL', 'echo >>/checks; n=$(wc -l </checks); eval "$CHECK"'] },
}

async function openNode(t: Test, runtime: string): Promise<Agent> {
  const root = runtime === 'built-in' ? undefined : await engineRoot(runtime)
  const lab = await openLab({ hosts: 1, root })
  t.teardown(() => lab.close())
  const engine = runtime === 'built-in' ? undefined : await startEngine(lab.host(0))
  const agent = await startAgent(lab.host(0), engine && { engine })
  const layers = [imageArchive(shellImage())]
  for (const [name, Volumes] of [
    ['web:1', {}],
    ['db:1', { '/data': {} }],
  ] as const) {
    const input = savedImage({ layers, names: [name], config: { ...config, Volumes } })
    await mustDocker({ host: (engine ?? agent).url, input }, 'load')
  }
  await agent.mustCli('init')
  return agent
}

/** Returns "STATE: MESSAGE" for the service's first task, or for its first replacement. */
async function stateOf(agent: Agent, name: string, index: 0 | 1 = 1): Promise<string> {
  const path = `/tasks?filters=${encodeURIComponent(JSON.stringify({ service: [name] }))}`
  const tasks = await agent.json({ path })
  const task = tasks.sort((a, b) => Date.parse(a.CreatedAt) - Date.parse(b.CreatedAt))[index]
  const { State, Message, Err, ContainerStatus } = task?.Status ?? {}
  return ContainerStatus?.ContainerID ? `${State}: ${Err ?? Message}` : 'no container'
}

async function check(t: Test, runtime: string): Promise<void> {
  const agent = await openNode(t, runtime)
  const awaitState = (name: string, pattern: RegExp, index: 0 | 1 = 1): Promise<unknown> => {
    const describe = (): Promise<string> => stateOf(agent, name, index)
    const wait = { what: `${pattern} for ${name}`, timeoutMs: 90_000, everyMs: 200, describe }
    return waitFor(wait, async () => pattern.test(await describe()))
  }
  const healthy = /^running: started$/
  const create = async (name: string, ...args: readonly string[]): Promise<void> => {
    const settings = ['--name', name, '--health-interval=500ms', '--health-retries=1']
    await agent.mustCli('service', 'create', ...flags, ...settings, ...args)
    await awaitState(name, healthy, 0)
  }
  const update = async (name: string, ...args: readonly string[]): Promise<void> => {
    await agent.mustCli('service', 'update', ...flags, '--health-interval=1h', ...args, name)
    await awaitState(name, /:/)
  }
  await Promise.all([
    create('kept', '--mount=src=kept,dst=/data', 'db:1'),
    create('wiped', '--mount=src=wiped,dst=/data', 'db:1'),
    create('anonymous', 'db:1'),
    create('routed', '--container-label=traefik.enable=true', 'web:1'),
    create('hanging', '--mode=global', '--label=skep.health=report', 'web:1'),
    create('fading', '--restart-delay=1h', 'web:1'),
  ])
  await agent.mustCli('exec', 'wiped.1', 'rm', '/data/table')
  const patient = ['--health-interval=2s', '--health-start-period=1h']
  await Promise.all([
    update('fading', ...patient, '--env-add=CHECK=[ $n = 1 ]'),
    ...['wiped', 'anonymous', 'routed'].map((name) => update(name)),
  ])
  await Promise.all([
    update('kept', '--env-add=CHECK=[ $n -gt 3 ]'),
    update('hanging', '--health-timeout=2s', '--env-add=CHECK=[ $n -gt 1 ] || exec sleep 777'),
  ])
  await t.resolves(awaitState('kept', healthy), 'three early failures do not count')
  await t.resolves(awaitState('hanging', healthy), 'the checks continue after a timeout')
  t.notMatch(await agent.mustCli('exec', 'hanging.n1', 'ps'), 'sleep 777')
  await t.resolves(awaitState('fading', /unhealthy/), 'an early success ends the start period')
  t.equal(await agent.mustCli('exec', 'kept.1', 'grep', '-c', '', '/checks'), '4')
  for (const name of ['wiped', 'anonymous', ...(runtime === 'built-in' ? [] : ['routed'])])
    t.equal(await stateOf(agent, name), 'starting: starting', `${name} is not checked early`)

  await agent.stop()
  await agent.start()
  await agent.mustCli('service', 'rm', 'fading')
  await create('later', 'web:1')
  await t.resolves(awaitState('hanging', healthy), 'the health outlasts a restart of the agent')
  t.equal(await stateOf(agent, 'wiped'), 'starting: starting', 'so does a first start')
}

t.jobs = 2
const all = ['built-in', ...engines.map(({ release }) => release)]
for (const runtime of selectVariants(all, ['built-in', 'trixie']))
  t.test(`a replaced task is checked early on ${runtime}`, (t) => check(t, runtime))
