// Tests that the everyday commands of both command line clients work with a deploy key or a read key.

import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { paths } from '../../../agent/web-ui/browser/protocol.ts'
import { run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startGuardedRegistry } from '../../support/images/guarded-registry.ts'
import { openPage, startUi } from '../../support/ui.ts'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, web1 } from '../support/one-node.ts'

const timeoutMs = 120_000
const { agent, engine, host, lab } = await openOneNode(t)

// The image is in a private registry, for which only the cluster has a login.
const registry = await startGuardedRegistry(host)
const image = `${registry.name}/web:1`
const direct = { host: engine.url, env: { DOCKER_CONFIG: registry.login } }
await mustDocker(direct, 'tag', web1, image)
await mustDocker(direct, 'push', image)
await agent.cliWith('honey', 'login', '-u', 'bee', '--password-stdin', registry.name)
await agent.mustCli('service', 'create', '-d', '--name', 'bank', '--replicas', '0', image)
await agent.mustCli('network', 'create', '-d', 'overlay', 'shared')
await agent.cliWith('text', 'secret', 'create', 'licence', '-')

/** Creates a key, and returns a client that uses it from the lab's second host. */
async function openClient(name: string, ...flags: readonly string[]) {
  const env = { AGENT_KEY: await agent.mustCli('key', 'create', '-q', name, ...flags) }
  const [program = '', ...words] = [...lab.host(1).enter, ...agentCommand()]
  const options = { env: { PATH: process.env['PATH'], ...env }, timeoutMs }
  const cli = (...args: readonly string[]) => run(program, [...words, ...args], options)
  const must = async (...args: readonly string[]): Promise<string> => {
    const { code, stdout, stderr } = await cli(...args)
    if (code !== 0) throw new Error(`agent ${args.join(' ')} exited with ${code}: ${stderr}`)
    return stdout
  }
  // Programs that need a socket reach the cluster through `agent dial-stdio`.
  const socket = join(lab.directory, `${name}.sock`)
  const server = createServer({ allowHalfOpen: true }, (connection) => {
    const child = spawn(program, [...words, 'dial-stdio'], { env: options.env })
    for (const stream of [connection, child.stdin]) stream.on('error', () => connection.destroy())
    connection.pipe(child.stdin)
    child.stdout.pipe(connection)
    connection.on('close', () => child.kill())
  })
  await once(server.listen(socket), 'listening')
  t.teardown(() => void server.close())
  return { cli, must, url: `unix://${socket}` }
}

const ci = await openClient('ci', '--role', 'deploy', '--stack', 'shop')
const viewer = await openClient('viewer', '--role', 'read')

const file = join(lab.directory, 'shop.yml')
writeFileSync(join(lab.directory, 'password'), 'hush')
writeFileSync(
  file,
  `version: "3.8"
services:
  web:
    image: ${image}
    command: [sh, -c, "echo hello; trap exit TERM; sleep 1000 & wait"]
    ports: ["8080:8080"]
    networks: [default, shared]
    volumes: ["data:/data"]
    secrets: [password, licence]
    deploy:
      update_config: { monitor: 1ms }
networks: { shared: { external: true } }
volumes: { data: {} }
secrets: { password: { file: ./password }, licence: { external: true } }
`,
)

t.test('a deploy key deploys its stack after the grants were given', async (t) => {
  const deploy = ['stack', 'deploy', '-c', file, 'shop']
  const grants = ['network:shared', 'port:8080/tcp', 'secret:licence']
  t.match((await ci.cli(...deploy)).stderr, `agent stack allow shop ${grants.join(' ')}`)
  t.notMatch(await agent.mustCli('network', 'ls'), 'shop_', 'the refusal has created nothing')
  t.match((await ci.cli(...deploy.with(-1, 'bank'))).stderr, 'this key is for stack shop')
  await agent.mustCli('stack', 'allow', 'shop', ...grants)
  await ci.must(...deploy)
  t.match(await ci.must(...deploy), 'Unchanged services: shop_web')
  t.match(await ci.must('service', 'inspect', 'shop_web'), `${image}@sha256:`)
  t.match(await ci.must('stack', 'services', 'shop'), 'shop_web')
  t.notMatch(await ci.must('service', 'ls'), 'bank')
  await waitFor({ what: 'log line', timeoutMs }, async () =>
    (await ci.must('service', 'logs', 'shop_web')).includes('hello'),
  )
  t.match(await ci.must('stack', 'ps', 'shop'), 'shop_web.1')
  await ci.cli('service', 'update', '--detach', '--publish-add', '8081:80', 'shop_web')
  t.match(agent.log(), /access\.refused.*port:8081/)
})

t.test('a read key shows the whole cluster, and changes nothing', async (t) => {
  t.match((await viewer.cli('status')).stdout, /^Cluster n1: /)
  t.match(await viewer.must('service', 'ls'), /bank.*shop_web/s)
  t.match(await viewer.must('logs', 'shop_web'), 'hello')
  t.match(await viewer.must('events', '--since', '1h', '--until', '0s'), 'service create')
  t.match(await viewer.must('top'), 'shop_web')
  t.match((await viewer.cli('service', 'rm', 'bank')).stderr, 'the role read may not use DELETE')
  t.match((await viewer.cli('token', 'worker')).stderr, 'the role read may not use GET /swarm')

  const ui = await startUi(viewer.url)
  t.teardown(() => ui.stop())
  const page = await openPage(ui.link)
  const look = await page.look('?logs=shop_web')
  await waitFor({ what: 'data from every source', timeoutMs }, async () =>
    ['overview', 'usage', 'event', 'log'].every((type) =>
      look.lines.some((line) => line.type === type),
    ),
  )
  look.hangUp()
  for (const path of [paths.stacks, paths.volumes, paths.domains, paths.config, paths.ports]) {
    t.equal((await page.ask({ path: `${path}?service=shop_web` })).status, 200, path)
  }
})

t.test('a read key previews a project, and learns nothing about its secrets', async (t) => {
  const write = (name: string, text: string): void => writeFileSync(join(lab.directory, name), text)
  const web = {
    image,
    secrets: ['plain', 'sealed'],
    configs: ['motd'],
    volumes: ['./page:/page:ro', './tls.key:/tls.key:ro'],
    deploy: { replicas: 0 },
  }
  const secrets = {
    plain: { file: './plain' },
    sealed: { file: './sealed', labels: { 'skep.encrypted': 'age' } },
  }
  const configs = { motd: { file: './motd' } }
  const recipient = await agent.mustCli('stack', 'recipient', 'wiki')
  write('wiki.yml', JSON.stringify({ services: { web }, secrets, configs }))
  for (const name of ['motd', 'page']) write(name, 'hello')
  const setSecrets = (value: string): void => {
    write('plain', value)
    // A mounted file that only its owner may read is sent as a secret.
    writeFileSync(join(lab.directory, 'tls.key'), value, { mode: 0o600 })
    writeFileSync(
      join(lab.directory, 'sealed'),
      execFileSync('age', ['-r', recipient], { input: value }),
    )
  }
  const project = ['--rules', 'compose', '-c', join(lab.directory, 'wiki.yml'), 'wiki']
  const admin = await openClient('boss', '--role', 'admin')
  for (const value of ['first', 'second']) {
    setSecrets(value)
    await admin.must('stack', 'deploy', '--detach', ...project)
    const right = await viewer.cli('stack', 'diff', '--exit-code', ...project)
    t.match(right, {
      code: 0,
      stderr: /Secrets were not compared.*wiki_plain, wiki_sealed, wiki_\S*tls/,
    })
    setSecrets('guess')
    const wrong = await viewer.cli('stack', 'diff', '--exit-code', ...project)
    t.same([wrong.code, wrong.stdout, wrong.stderr], [0, right.stdout, right.stderr])
  }
  for (const name of ['motd', 'page']) write(name, 'changed')
  t.equal((await viewer.must('stack', 'diff', ...project)).match(/^[+~] config/gm)?.length, 2)
  t.match(await viewer.cli('stack', 'rollback', '--dry-run', 'wiki'), {
    code: 1,
    stderr: 'role deploy',
  })
  await agent.mustCli('stack', 'rm', 'wiki')
})

t.test('a deploy key needs grants only for the services that it selects', async (t) => {
  const more = join(lab.directory, 'more.yml')
  const services = { idle: { image, deploy: { replicas: 0 } }, root: { image, privileged: true } }
  writeFileSync(more, JSON.stringify({ services }))
  t.equal(
    await ci.must('stack', 'up', '-c', file, '-c', more, '--prune', '--service', 'idle', 'shop'),
    'Creating service shop_idle\n',
  )
})

t.test('a deploy key is warned about a backup target only if it is unusable', async (t) => {
  const more = join(lab.directory, 'saved.yml')
  const deploy = { replicas: 0, labels: { 'skep.backup.schedule': '0 3 * * *' } }
  const services = { saved: { image, volumes: ['saved:/data'], deploy } }
  writeFileSync(more, JSON.stringify({ services, volumes: { saved: {} } }))
  const up = ['stack', 'up', '-c', file, '-c', more, '--service', 'saved', 'shop']
  await agent.mustCli('stack', 'allow', 'shop', 'backup:backup')
  await ci.must(...up)
  t.match(await ci.cli(...up), { code: 0, stderr: 'shop_saved cannot be backed up' })
  const target = `RESTIC_REPOSITORY=${join(lab.directory, 'backups')}\nRESTIC_PASSWORD=honey\n`
  await agent.cliWith(target, 'secret', 'create', 'backup', '-')
  const { code, stderr } = await ci.cli(...up)
  t.equal(code, 0)
  t.notMatch(stderr, 'cannot be backed up')
})

t.test('a deploy key updates, rolls back, scales and removes its services', async (t) => {
  await ci.must('service', 'update', '-d', '--env-add', 'COLOR=red', 'shop_web')
  t.match(await ci.must('service', 'inspect', '--pretty', 'shop_web'), 'COLOR=red')
  await ci.must('service', 'rollback', '-d', 'shop_web')
  t.notMatch(await ci.must('service', 'inspect', '--pretty', 'shop_web'), 'COLOR=red')
  await ci.must('service', 'scale', 'shop_web=0')
  await ci.must('stack', 'rm', 'shop')
  t.equal(await agent.mustCli('service', 'ls', '--format', '{{.Name}}'), 'bank')
  t.match(await agent.mustCli('audit'), /key ci .*removed .*shop_web/)
})

t.test('docker stack deploy works with a deploy key', async (t) => {
  for (const line of ['Creating service shop_web', 'Updating service shop_web']) {
    t.match(await mustDocker({ host: ci.url }, 'stack', 'deploy', '-c', file, 'shop'), line)
  }
  t.match(await agent.mustCli('service', 'inspect', 'shop_web'), `${image}@sha256:`)
})
