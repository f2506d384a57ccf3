// Takes one Compose project through the edits of its first month. n1 is a manager with the built-in runtime and
// a registry, and n2 is a worker with Docker.

import { mkdirSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { shellWord } from '../../../core/base/shell-word.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { startRegistry } from '../../support/images/registry.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const host = lab.host(0)
const [builder, engine] = await Promise.all([
  startEngine(host),
  startEngine(lab.host(1)),
  startRegistry(host),
])
const [manager, worker] = await Promise.all([startAgent(host), startAgent(lab.host(1), { engine })])
await manager.mustCli('init', '--acme', 'off')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
await importImage(engine, shellImage())
await importImage(manager, shellImage())

const database = '127.0.0.1:5000/postgres'

async function publish(version: string): Promise<void> {
  const plan = { env: [`PG_VERSION=${version}`], volumes: ['/var/lib/postgresql/data'] }
  await importImage(builder, { ...shellImage(database, 'latest'), ...plan })
  await mustDocker({ host: builder.url }, 'push', database)
}

function write(name: string, content: string): void {
  mkdirSync(join(lab.directory, name, '..'), { recursive: true })
  writeFileSync(join(lab.directory, name), content)
}

function writeProject(web = '', directory = 'mine/shop'): void {
  write(
    `${directory}/compose.yaml`,
    `services:
  web: {image: "skep/shell:1", volumes: ["./config:/config:ro"], ${web}}
  db: {image: ${database}}
`,
  )
}

const wordsOf = (line: string): readonly string[] => [
  ...agentCommand(),
  '--host',
  manager.url,
  ...line.split(' '),
]

async function run(words: readonly string[], directory = 'mine/shop'): Promise<string> {
  const { code, stdout, stderr } = await host.run(
    ['env', '-C', join(lab.directory, directory), ...words],
    120_000,
  )
  if (code !== 0) throw new Error(`${words.slice(-3).join(' ')}: ${stdout}${stderr}`)
  return `${stdout}${stderr}`
}

const agent = (line: string, directory?: string): Promise<string> => run(wordsOf(line), directory)
const onTerminal = (line: string): Promise<string> =>
  run(['script', '-qec', wordsOf(line).map(shellWord).join(' '), '/dev/null'])
const tasksOf = (name: string, format: string): Promise<string> =>
  manager.mustCli('service', 'ps', '-f', 'desired-state=running', '--format', format, name)
const versionOfDatabase = async (): Promise<string | undefined> =>
  /PG_VERSION=([\d.]+)/.exec(await agent('exec db cat /proc/1/environ'))?.[1]

await publish('17.1')
write('mine/shop/config/motd', 'one')

t.test('the first deployment announces its choices, and the second only its changes', async (t) => {
  writeProject()
  const first = await onTerminal('stack deploy')
  t.match(first, /follows Compose's rules.*The home of stack shop is.*converged/s)
  t.notMatch(first, /state version|0\.1\.0/)
  await agent('exec db touch /var/lib/postgresql/data/rows')
  const task = await tasksOf('shop_web', '{{.ID}}')
  writeProject('labels: {skep.host: "shop.example:80", skep.host.https: "off"}')
  const second = await agent('stack deploy --wait')
  t.match(second, /shop_web now uses skep.host=/)
  t.notMatch(second, /rules|home|Kept on|Updating service shop_db/)
  t.match(await agent('host ls'), /shop.example/)
  t.equal(await tasksOf('shop_web', '{{.ID}}'), task)
})

t.test('a moved tag is fetched and named, but brings no new major version', async (t) => {
  await publish('17.2')
  t.match(await agent('stack deploy --wait'), /shop_db gets another image under the name/)
  await publish('18.0')
  t.match(await agent('stack deploy --wait'), /shop_db keeps PostgreSQL 17/)
  t.equal(await versionOfDatabase(), '17.2')
})

t.test('an automatic update brings no new major version either, and status says so', async (t) => {
  const labels = ['skep.update=tag', 'skep.update.schedule=* * * * *']
  await manager.mustCli(
    'service',
    'update',
    '-d',
    ...labels.flatMap((each) => ['--label-add', each]),
    'shop_db',
  )
  await waitFor({ what: 'the report', timeoutMs: 90_000 }, async () =>
    /shop_db keeps its current image, because \S+ is\s+PostgreSQL\s+18/.test(
      (await manager.cli('status')).stdout.replace(/\s+/g, ' '),
    ),
  )
  t.equal(await versionOfDatabase(), '17.2')
})

t.test('the rules, the data and the version of the database outlast "stack down"', async (t) => {
  await agent('stack down --detach=false')
  t.match(await agent('stack run db cat /proc/self/environ'), 'PG_VERSION=17.2')
  writeProject('', 'yours/shop')
  t.match(
    await agent('stack diff', 'yours/shop'),
    /last deployed from \S+mine\/shop, and its data.*"agent stack deploy NAME"/,
  )
  t.match(await agent('stack down', 'yours/shop'), 'Removing network', 'an equal checkout passes')
  write('other/shop/compose.yaml', `services: {blog: {image: a}, db: {image: ${database}}}`)
  await t.rejects(
    agent('stack down -v --force', 'other/shop'),
    /deployed from \S+mine\/shop, .* another project and nothing was changed/,
  )
  writeProject('deploy: {labels: {skep.host: "shop.example:80", skep.host.https: "off"}}')
  t.match(
    await agent('stack deploy --wait'),
    /Compose's rules because its existing data.*keeps PostgreSQL 17/s,
  )
  t.same(
    [await versionOfDatabase(), await agent('exec db ls /var/lib/postgresql/data')],
    ['17.2', 'rows\n'],
  )
})

t.test('replicas spread with a read-only directory, and a restart names an edit', async (t) => {
  writeProject('deploy: {replicas: 2}')
  t.match(await agent('stack deploy --wait'), /loses the domain shop.example/)
  await waitFor(
    { what: 'a replica on each node' },
    async () => new Set((await tasksOf('shop_web', '{{.Node}}')).trim().split('\n')).size === 2,
  )
  write('mine/shop/config/motd', 'two')
  t.match(await agent('stack restart web'), /has since changed \.\/config\/motd\./)
  const [motd, news] = ['motd', 'news'].map((name) => join(lab.directory, 'mine/shop/config', name))
  renameSync(motd, news)
  t.match(await agent('stack restart web'), /changed \.\/config\/news.* \/config\/motd/)
  renameSync(news, motd)
})

t.test('a second checkout is the same project, and a namesake is not', async (t) => {
  writeProject('deploy: {replicas: 2}', 'yours/shop')
  t.equal(await agent('exec web.1 cat /config/motd', 'yours/shop'), 'one')
  write(
    'other/shop/compose.yaml',
    'services: {blog: {image: "skep/shell:1", command: [sh, -c, "echo broken; exit 3"]}}',
  )
  await t.rejects(agent('stack stop', 'other/shop'), /may belong to another project/)
})

t.test('a terminal shows a failure without changing the exit status', async (t) => {
  write(
    'mine/shop/compose.yaml',
    'services: {blog: {image: "skep/shell:1", command: [sh, -c, "echo broken; exit 3"]}}',
  )
  t.match(
    await onTerminal('stack deploy'),
    /broken.*non-zero exit \(3\).*agent stack rollback shop/s,
  )
  t.match(
    await agent('stack deploy', 'other/shop'),
    /WARNING: Stack shop was deployed from .* replaces that project's services/,
  )
})

t.test('after a rollback, the namesake is refused again', async (t) => {
  await agent('stack rollback --detach shop')
  await t.rejects(agent('stack down', 'other/shop'), /may belong to another project/)
})

t.test('stack diff foresees the refusal of a deploy key, and a misspelled label', async (t) => {
  const project = (more: string): void =>
    write('mine/cafe/compose.yaml', `services: {web: {image: "skep/shell:1", ${more}}}`)
  const created = await manager.mustCli(
    'key',
    'create',
    '--role',
    'deploy',
    '--stack',
    'cafe',
    '-q',
    'ci',
  )
  project('ports: ["8099:80"]')
  await agent('stack deploy', 'mine/cafe')
  const withKey = (verb: string): Promise<string> =>
    run(['env', `AGENT_KEY=${created.trim()}`, ...agentCommand(), 'stack', verb], 'mine/cafe')
  await t.rejects(withKey('deploy'), /not allowed to use port:8099/)
  const diff = await withKey('diff')
  t.match(diff, /would be refused:\n.*agent stack allow cafe port:8099/)
  t.notMatch(diff, 'Nothing would change')
  project('labels: {skep.backup.shedule: "@daily"}')
  await t.rejects(withKey('deploy'), /not allowed .*; did you mean the label skep.backup.schedule/)
})

t.test('after a rollback, stack diff agrees with the deployment', async (t) => {
  const project = (command: string): void =>
    write(
      'mine/bar/compose.yaml',
      `services: {web: {image: "skep/shell:1", init: true, command: ${command}, deploy: {update_config: {failure_action: rollback}}}}`,
    )
  project('sleep 1d')
  await agent('stack deploy --wait', 'mine/bar')
  project('"false"')
  await t.rejects(agent('stack deploy --wait', 'mine/bar'), /rolled back/)
  project('sleep 1d')
  t.match(await agent('stack diff', 'mine/bar'), 'would apply them again to bar_web')
  t.notMatch(await agent('stack deploy', 'mine/bar'), 'Unchanged services')
})

t.test('a second failed update of a plain service offers no rollback to the first', async (t) => {
  await agent('service create -q --name plain --init --update-monitor 3s skep/shell:1 sleep 1d')
  await t.rejects(agent('service update -q --args false plain'), /service rollback plain/)
  const second = await manager.cli('service', 'update', '-q', '--args', 'false 2', 'plain')
  t.match(second.stderr, 'is paused')
  t.notMatch(second.stderr, 'rollback')
})

t.test('"docker stack deploy" brings no new major version either', async (t) => {
  const service = `{image: ${database}, volumes: ["data:/var/lib/postgresql/data"], deploy: {placement: {constraints: [node.role==manager]}}}`
  write('theirs/pg.yaml', `services: {db: ${service}}\nvolumes: {data: {}}`)
  const deploy = (): Promise<string> =>
    run(['docker', '-H', manager.url, 'stack', 'deploy', '-c', 'pg.yaml', 'pg'], 'theirs')
  await publish('17.3')
  await deploy()
  await waitFor({ what: 'the database' }, async () =>
    /^Running/.test(await tasksOf('pg_db', '{{.CurrentState}}')),
  )
  const task = await tasksOf('pg_db', '{{.ID}}')
  await publish('18.1')
  t.match(await deploy(), /pg_db keeps PostgreSQL 17/)
  t.equal(await tasksOf('pg_db', '{{.ID}}'), task)
})
