// Tests that a stack does not become a second writer of a project that still runs under the real
// Docker Compose. Both nodes have Docker, and the project "shop" runs on the worker n2.

import { mkdirSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { composeRoot } from '../../../scripts/lab/engines.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Site } from '../support/compose-sites.ts'

const lab = await openLab({ hosts: 2, root: await composeRoot() })
t.teardown(() => lab.close())
const image = 'localhost/shell:1'

async function startNode(index: number, project: string, volumes: readonly string[]) {
  const host = lab.host(index)
  const engine = await startEngine(host)
  await importImage(engine, shellImage('localhost/shell'))
  const file = {
    services: { db: { image, volumes } },
    volumes: { data: {}, films: { name: 'films' } },
  }
  mkdirSync(host.pathOf(`/srv/${project}`), { recursive: true })
  writeFileSync(host.pathOf(`/srv/${project}/compose.yaml`), JSON.stringify(file))
  const compose = async (...args: readonly string[]): Promise<void> => {
    const { code, stderr } = await new Site('Compose', [engine]).run(project, ...args)
    if (code !== 0) throw new Error(stderr)
  }
  await compose('up', '--detach')
  return { compose, agent: await startAgent(host, { engine }) }
}

const [n1, n2] = await Promise.all([
  startNode(0, 'blog', ['./pg:/pg']),
  startNode(1, 'shop', [
    'data:/data',
    './pg:/pg',
    './conf:/conf:ro',
    '/srv/media:/media',
    'films:/films',
  ]),
])
const manager = n1.agent
await manager.mustCli('init', '--acme', 'off')
await n2.agent.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
await waitFor({ what: 'two ready nodes', timeoutMs: 60_000 }, async () => {
  return (await manager.mustCli('node', 'ls', '--format', '{{.Status}}')) === 'Ready\nReady'
})

const namespace = 'com.docker.stack.namespace'
let count = 0

/** Returns the response's body. The reservation keeps tasks from starting, which saves time. */
async function create(
  stack: string,
  Source: string,
  { mount = {}, labels = {}, container = {}, node = 'n2', name = `s${++count}` } = {},
): Promise<string> {
  const Mounts = [
    { Type: Source.startsWith('/') ? 'bind' : 'volume', Source, Target: '/x', ...mount },
  ]
  const body = {
    Name: `${stack}_${name}`,
    Labels: { [namespace]: stack, ...labels },
    TaskTemplate: {
      ContainerSpec: { Image: image, Mounts, ...container },
      Placement: { Constraints: [`node.hostname==${node}`] },
      Resources: { Reservations: { MemoryBytes: 2 ** 50 } },
    },
  }
  return (await manager.request({ method: 'POST', path: '/services/create', body })).body
}

const refused = /Compose project shop is still writing to .* on n2.*docker compose -p shop down/
const created = /^\{"ID"/

await t.test("a project's data is refused under any stack name", async (t) => {
  for (const stack of ['shop', 'store']) {
    t.match(await create(stack, 'shop_data'), refused)
    t.match(await create(stack, '/srv/shop/pg/'), refused)
  }
  t.match(await create('shop', '/srv/media'), refused)
  t.match(await create('shop', '/srv/shop'), refused)
  const mount = { VolumeOptions: { Labels: { [namespace]: 'store' } } }
  t.match(await create('store', 'films', { mount }), refused)
})

await t.test('deliberate sharing, readers and other nodes are accepted', async (t) => {
  for (const source of ['/srv/media', '/srv', 'films']) t.match(await create('tv', source), created)
  t.match(await create('shop', '/srv/shop/conf'), created)
  const container = { Labels: { 'skep.volume.shared': 'true' } }
  t.match(await create('shop', 'shop_data', { container }), created)
  t.match(await create('shop', 'shop_data', { mount: { ReadOnly: true } }), created)
  t.match(await create('shop', '/srv/shop/pg', { node: 'n1' }), created)
})

await t.test("a project's directory is refused after it has been renamed", async (t) => {
  const { host } = n2.agent
  await host.run(['mv', '/srv/shop', '/srv/market'])
  t.match(await create('market', '/srv/market/pg'), refused)
  await host.run(['mv', '/srv/market', '/srv/shop'])
})

await t.test('an update is refused only if it begins to write', async (t) => {
  const labels = { 'skep.volume.shared': 'true' }
  t.match(await create('shop', 'shop_data', { labels, name: 'db' }), created)
  const update = (...flags: string[]) => manager.cli('service', 'update', '-d', ...flags, 'shop_db')
  t.match(await update('--label-rm', 'skep.volume.shared'), { code: 0 })
  t.match(await update('--mount-add', 'type=bind,src=/srv/shop/pg,dst=/pg'), { stderr: refused })
  t.match(await update('--replicas', '0'), { code: 0 })
  t.match(await update('--rollback'), { stderr: refused })
})

await t.test('a deploy key learns only about the data that it may use', async (t) => {
  const key = await manager.mustCli(
    'key',
    'create',
    '-q',
    'ci',
    '--role',
    'deploy',
    '--stack',
    'ci',
  )
  const attempt = async (): Promise<string> => {
    const { stderr } = await manager.host.run([
      ...['env', `AGENT_KEY=${key}`, ...agentCommand(), 'service', 'create', '-d', '--name=ci_db'],
      ...[`--label=${namespace}=ci`, '--no-resolve-image', '--mount=src=shop_data,dst=/x', image],
    ])
    return stderr
  }
  t.match(await attempt(), /agent stack allow ci .*volume:shop_data/)
  await manager.mustCli('stack', 'allow', 'ci', 'volume:shop_data')
  t.match(await attempt(), /a Compose project is still writing .* ask an administrator/)
})

await t.test('a project can be deployed after the command that the error names', async (t) => {
  const site = new Site('Skep', [manager])
  const remedy = /"docker compose -p blog down"/
  t.match(await site.run('blog', 'stack', 'deploy', '-d', 'other'), { code: 1, stderr: remedy })
  await n1.compose('stop')
  t.match(await site.deploy('blog'), {
    code: 1,
    stderr: /blog_default already exists.*-p blog down/,
  })
  await n1.compose('-p', 'blog', 'down')
  t.match(await site.deploy('blog'), { code: 0 })
})

await t.test('a silent node does not block a deployment', async (t) => {
  n2.agent.pause()
  t.teardown(() => n2.agent.resume())
  t.match(await create('shop', 'shop_data'), created)
})
