// Tests that data keeps one writer when tools act on a task's container, and when a directory gets
// another name. The manager n1 has Docker, and the manager n2 has the built-in runtime.

import { mkdirSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { record, text } from '../../../core/base/loose-json.ts'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Site } from '../support/compose-sites.ts'

const lab = await openLab({ hosts: 2, root: await composeRoot() })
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

  // Docker 20.10 ignores the signal.
  if (agent === n2)
    t.has(await docker({ host: agent.url }, 'restart', '--signal', 'NONE', name), { code: 1 })
  await must(agent, 'restart', name)
  await serves('xx')
  t.same(await writers(agent, stack), [first], 'a restart keeps the container')
  t.equal(await must(agent, 'exec', name, 'wget', '-qO-', 'db'), 'xx', 'it still resolves names')
  await must(agent, 'rename', first, 'renamed')
  await must(agent, 'restart', name)
  await serves('xxx')
  const updated = await docker({ host: agent.url }, 'update', '--restart', 'always', name)
  t.match(updated.stderr, 'set "restart: always" in the Compose file')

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

function awaitStatus(pattern: RegExp): Promise<unknown> {
  return waitFor({ what: `the status ${pattern}`, timeoutMs }, async () => {
    const { stdout } = await n1.cli('status')
    if (!pattern.test(stdout.replaceAll(/\s+/g, ' '))) throw new Error(stdout)
    return true
  })
}

async function shell({ host }: Agent, line: string): Promise<void> {
  const { code, stderr } = await host.run(['sh', '-ec', `cd /srv; ${line}`])
  if (code !== 0) throw new Error(stderr)
}

const database = { restart: 'always', volumes: ['./pg:/pg'] }

await onBoth("a project's directory is recognized under other names", async (t, agent) => {
  const [books = '', ledger = '', link = '', bound = '', tv = ''] = [
    'books',
    'ledger',
    'link',
    'bound',
    'tv',
  ].map((name) => `${name}-${agent.host.name}`)
  writeProject(agent, books, database)
  await shell(agent, `mkdir ${books}/pg; touch ${books}/pg/row`)
  t.has(await deploy(agent, books), { code: 0 })
  const old = await soleWriter(agent, books)
  const refused = { code: 1, stderr: new RegExp(`second writer.*agent stack rm ${books}`) }

  writeProject(agent, link, database)
  await shell(
    agent,
    `ln -s ../${books}/pg ${link}/pg; mkdir ${bound}; mount --bind ${books} ${bound}`,
  )
  t.match(await deploy(agent, link), refused, 'a symbolic link')
  t.match(await deploy(agent, bound), refused, 'a bind mount')
  await shell(agent, `umount ${bound}; mv ${books} ${ledger}`)
  t.match(await deploy(agent, ledger), refused, 'a renamed directory')

  const other = agent === n1 ? n2 : n1
  const placement = { constraints: [`node.hostname==${agent.host.name}`] }
  const pg = { driver_opts: { type: 'none', o: 'bind', device: `/srv/${ledger}/pg` } }
  writeProject(other, bound, { volumes: ['pg:/pg'], deploy: { placement } }, { volumes: { pg } })
  t.match(await deploy(other, bound), refused, 'a bound volume, through the other manager')
  writeProject(agent, ledger, {}, { services: { renamed: { ...database, image, command } } })
  t.match(await deploy(agent, ledger, books), { code: 1, stderr: /second writer.*--prune/ })
  const renamed = { image, command, volumes: [`/srv/${ledger}/pg:/pg`], deploy: { placement } }
  const path = agent.host.pathOf('/srv/renamed.json')
  writeFileSync(path, JSON.stringify({ version: '3.8', services: { renamed } }))
  t.match(
    await docker(
      { host: agent.url },
      'stack',
      'deploy',
      '--resolve-image=never',
      '-c',
      path,
      books,
    ),
    { code: 1, stderr: /second writer.*--prune/ },
    "Docker's CLI renames the service and its directory together",
  )

  writeProject(agent, tv, { command: [...command, 'tv'], volumes: [`/srv/${ledger}/pg:/media`] })
  writeProject(agent, bound, {
    volumes: [`/srv/${ledger}/pg:/pg`],
    labels: { 'skep.volume.shared': 'true' },
  })
  for (const stack of [tv, bound])
    t.has(await deploy(agent, stack), { code: 0 }, 'intended sharing')
  for (const stack of [tv, bound]) await soleWriter(agent, stack)
  await agent.mustCli('stack', 'rm', tv, bound)

  writeProject(agent, ledger, database)
  t.match(
    await deploy(agent, ledger, books),
    { code: 0, stderr: /data stays in use/ },
    'the remedy',
  )
  t.equal(await must(agent, 'exec', await soleWriter(agent, books, old), 'ls', '/pg'), 'row')
})

await onBoth('of two simultaneous starts on one directory, one waits', async (t, agent) => {
  const stacks = ['a', 'b'].map((name) => `${name}-${agent.host.name}`)
  for (const stack of stacks) {
    writeProject(agent, stack, database)
    await shell(agent, `mkdir ${stack}/pg`)
    t.has(await deploy(agent, stack), { code: 0 })
  }
  const old = await Promise.all(stacks.map((stack) => soleWriter(agent, stack)))
  await shell(
    agent,
    `mv ${stacks[1]}/pg ${stacks[1]}/old; ln -s ../${stacks[0]}/pg ${stacks[1]}/pg`,
  )
  await must(agent, 'kill', ...old)
  await awaitStatus(new RegExp(`[ab]-${agent.host.name}_db to be removed`))
  const running = await waitFor({ what: 'the first start', timeoutMs }, async () => {
    const all = await Promise.all(stacks.map((stack) => writers(agent, stack)))
    return all.flat().length > 0 ? all : undefined
  })
  t.equal(running.flat().length, 1)
  const [first = '', second = ''] = running[0]?.length === 1 ? stacks : stacks.toReversed()
  await agent.mustCli('service', 'scale', '--detach', `${second}_db=0`)
  await waitFor({ what: 'the end of the waiting task', timeoutMs }, async () => {
    return !(await agent.mustCli('service', 'ps', `${second}_db`)).includes('Starting')
  })
  await agent.mustCli('stack', 'rm', first)
  await agent.mustCli('service', 'scale', '--detach', `${second}_db=1`)
  await soleWriter(agent, second)
})

await t.test(
  "a container from Docker's own socket is reported, and stopped if that is safe",
  async (t) => {
    const live = await soleWriter(n1, 'hub1')
    const labels = await must(engine, 'inspect', '--format', '{{json .Config.Labels}}', live)
    const flags = Object.entries(record(JSON.parse(labels))).map(
      ([key, value]) => `--label=${key}=${value}`,
    )
    const run = (name: string, ...rest: readonly string[]): Promise<string> =>
      must(
        engine,
        'run',
        '--detach',
        '--network=none',
        '--volume=hub1_d:/d',
        '--name',
        name,
        ...rest,
      )
    await run('archiver', image, 'sleep', '1d')
    await run('rival', image, ...command)
    await run('copy', ...flags, image, ...command)
    await awaitStatus(/container rival runs the same program/)
    await awaitStatus(/container copy was started outside Skep/)
    t.notMatch((await n1.cli('status')).stdout, 'archiver')
    t.equal(await soleWriter(n1, 'hub1'), live, "the copy's exit does not end the task")
    t.equal(await must(engine, 'inspect', '--format', '{{.State.Running}}', 'rival'), 'true')
    await must(engine, 'rm', '--force', 'archiver', 'rival', 'copy')
    await awaitStatus(/^(?!.*second writer)/)

    const { body } = await recreate(engine, await soleWriter(n1, 'books-n1'))
    const copy = text(record(JSON.parse(body))['Id'])
    await must(engine, 'start', copy)
    await must(engine, 'wait', copy)
    await soleWriter(n1, 'books-n1')
    // Docker's restart fails if the replacement has already taken the address.
    await docker({ host: engine.url }, 'restart', live)
    await soleWriter(n1, 'hub1')
  },
)
