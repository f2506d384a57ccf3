// Uses access keys against three managers. The client is the user nobody, who can open neither the
// agent's socket nor its state directory. The cases share the cluster and depend on their order.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { agentCommandForAll } from '../../support/agent.ts'
import { releasedCommand, selectReleases } from '../../support/released.ts'
import { prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { parseSteps } from '../support/manual-page.ts'

const cluster = await openBareCluster(t, { managers: 3, workers: 0 })
const client = cluster.lab.host(2)
const agent = await agentCommandForAll(client)
const nobody = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups']
const file = join(cluster.lab.directory, 'shop.yml')

function commandWith(key: string, ...args: readonly string[]): readonly string[] {
  return [
    ...nobody,
    'env',
    '--ignore-environment',
    '--chdir=/',
    `AGENT_KEY=${key}`,
    ...agent,
    ...args,
  ]
}

async function use(key: string, ...args: readonly string[]): Promise<ProcessResult> {
  const result = await client.run(commandWith(key, ...args), 120_000)
  const secret = key.split('-')[3] ?? key
  if ((result.stdout + result.stderr).includes(secret)) throw new Error('the key was printed')
  return result
}

async function must(key: string, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await use(key, ...args)
  if (code !== 0) throw new Error(`agent ${args.join(' ')} exited with ${code}: ${stderr}`)
  return stdout.trim()
}

function createKey(name: string, ...flags: readonly string[]): Promise<string> {
  return cluster.must(0, 'key', 'create', '--quiet', name, ...flags)
}

/** Replaces the managers' addresses in the key with the addresses of these hosts. */
function at(key: string, ...places: readonly number[]): string {
  const addresses = places.map((place) => cluster.lab.host(place).address)
  return [...key.split('-').slice(0, 4), addresses.join(',')].join('-')
}

function writeStack(more = ''): void {
  const text = `version: "3.8"
services:
  web:
    image: nigelpoulton/ddd-web:1.0
    ports: ["8080:8080"]
    stop_grace_period: 1s
    deploy: { update_config: { monitor: 1s } }
    ${more}`
  writeFileSync(file, text, { mode: 0o644 })
}

/** Starts `agent events` with the key, and returns a function that waits for it to exit. */
async function follow(name: string, key: string): Promise<() => Promise<string>> {
  const events = client.start(name, commandWith(key, 'events', '--since', '1'))
  const wait = { timeoutMs: 60_000, describe: () => events.log() }
  await waitFor({ ...wait, what: 'an event' }, async () => events.log().includes('service create'))
  return async () => {
    await waitFor({ ...wait, what: 'the end of the events' }, async () => !events.isRunning)
    return events.log()
  }
}

const deploy = ['stack', 'deploy', '--resolve-image', 'never', '--detach', '-c', file, 'shop']
writeStack()
await cluster.must(0, ...deploy)
await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'other')
const admin = await createKey('boss', '--role', 'admin')
const reader = await createKey('dashboard', '--role', 'read')

t.test(
  'a deploy key changes its stack within the grants, and the audit trail names it',
  async (t) => {
    const created = await cluster.must(
      0,
      'key',
      'create',
      'ci',
      '--role',
      'deploy',
      '--stack',
      'shop',
    )
    t.match(created, /^Key ci may change stack shop, which may use: port:8080\/tcp$/m)
    const key = /SKEPKEY-\S+/.exec(created)?.[0] ?? ''
    writeStack('environment: { PASSWORD: hunter2 }')
    await must(key, ...deploy, '--detach=false', '--prune', '--quiet')
    const audit = await must(admin, 'audit')
    t.match(audit, new RegExp(`Z +key ci +${client.address} +updated service shop_web: .*env`))
    t.notMatch(audit, 'hunter2')

    writeStack('volumes: ["/usr/share:/media:ro"]')
    t.match(await use(key, ...deploy), {
      code: 1,
      stderr: 'agent stack allow shop bind-ro:/usr/share',
    })
    t.match(await use(key, 'stack', 'allow', 'shop', 'bind-ro:/usr/share'), {
      code: 1,
      stderr: 'role deploy',
    })
    await must(admin, 'stack', 'allow', 'shop', 'bind-ro:/usr/share', 'port:81/tcp')
    await must(key, ...deploy)
    await must(admin, 'stack', 'allow', '--rm', 'shop', 'port:81/tcp')
    t.equal(await must(admin, 'stack', 'allow', 'shop'), 'bind-ro:/usr/share\nport:8080/tcp')
    const second = ['key', 'create', 'ci2', '--role', 'deploy', '--stack', 'shop']
    t.match(await use(admin, ...second), { code: 1, stderr: '--allow-host-access' })
    await must(admin, ...second, '--allow-host-access')
    t.match(await must(admin, 'key', 'ls'), /^ci2 +deploy +shop +active +.* UTC +never$/m)
    t.match(await use(reader, 'service', 'rm', 'shop_web'), { code: 1, stderr: 'role read' })
  },
)

t.test('key create refuses a role and a stack that do not fit', async (t) => {
  const create = (...flags: readonly string[]) => cluster.cli(0, 'key', 'create', 'x', ...flags)
  t.match(await create(), { code: 1, stderr: 'a key needs a role' })
  t.match(await create('--role', 'deploy'), { code: 1, stderr: 'needs a stack' })
  t.match(await create('--role', 'admin', '--stack', 'shop'), { code: 1, stderr: 'whole cluster' })
})

t.test('an admin key can run a command in a task', async (t) => {
  await waitFor({ what: 'the updated task', timeoutMs: 60_000 }, async () => {
    return (await use(admin, 'exec', 'shop_web', 'ls', '/media')).code === 0
  })
  t.equal(await must(admin, 'exec', 'shop_web', 'cat', '/version'), '1.0')
})

t.test('a read key can open the web UI', async (t) => {
  const ui = client.start('ui', commandWith(reader, 'ui'))
  t.teardown(() => ui.stop())
  const wait = { what: 'address of the web UI', timeoutMs: 60_000, describe: () => ui.log() }
  t.ok(await waitFor(wait, async () => ui.log().includes('http://')))
})

t.test("a deploy key sees the web UI's address", async (t) => {
  await must(admin, 'ui', 'enable', '--https', 'local', 'ui.example.lan')
  const key = await createKey('viewer', '--role', 'deploy', '--stack', 'wiki')
  t.match(await must(key, 'ui', 'status'), /^https:\/\/ui\.example\.lan/m)
  await must(admin, 'key', 'rm', 'viewer')
  await must(admin, 'ui', 'disable')
})

t.test('the docker CLI works through a forced command with a key', async (t) => {
  const key = await createKey('laptop', '--role', 'deploy', '--stack', 'blog')
  const { url } = prepareSsh(t, commandWith(key, 'dial-stdio').join(' '))
  await client.run(['mkdir', '-p', '/run/sshd'])
  const config = `DOCKER_CONFIG=${join(client.directory, 'docker')}`
  const docker = (...args: readonly string[]) =>
    client.run(['env', config, 'docker', '--host', url, ...args], 120_000)
  writeFileSync(file, 'version: "3.8"\nservices: { web: { image: "nigelpoulton/ddd-web:1.0" } }')
  const deployed = await docker('stack', 'deploy', '--resolve-image', 'never', '-c', file, 'blog')
  t.match(deployed, { code: 0, stdout: 'Creating service blog_web' })
  t.equal((await docker('service', 'ls', '--format', '{{.Name}}')).stdout, 'blog_web\n')
  t.match(await docker('swarm', 'join-token', 'manager'), { code: 1, stderr: 'role deploy' })
})

t.test('revocation and expiry close connections and refuse the next command', async (t) => {
  const key = at(await createKey('leaked', '--role', 'read'), 1)
  const awaitEnd = await follow('revoked', key)
  const expiring = await createKey('brief', '--role', 'read', '--expires', '1s')
  await cluster.must(0, 'key', 'rm', 'leaked')
  t.match(await use(key, 'node', 'ls'), { code: 1, stderr: /key leaked .*removed/ })
  t.match(await awaitEnd(), /key leaked .*removed/)
  await waitFor({ what: 'the expiry', timeoutMs: 60_000 }, async () =>
    /key brief .*expired/.test((await use(at(expiring, 0), 'node', 'ls')).stderr),
  )
  t.match(cluster.agent(1).log(), /key\.rejected/)
})

t.test('the documented response to a leak ends everything that the key has started', async (t) => {
  const key = await createKey('stolen', '--role', 'deploy', '--stack', 'wiki')
  const image = 'nigelpoulton/ddd-web:1.0'
  writeFileSync(file, `services: { web: { image: "${image}", stop_grace_period: 1s } }`)
  await must(key, ...deploy.with(-1, 'wiki'))
  await must(key, 'service', 'run', '--detach', '--entrypoint', 'sleep', 'wiki_web', '1d')
  const create = (name: string, ...flags: readonly string[]): Promise<string> =>
    must(
      key,
      ...['service', 'create', '--detach', '--no-resolve-image', '--name', name, ...flags],
      ...['--label', 'com.docker.stack.namespace=wiki', '--entrypoint', 'sleep', image, '1d'],
    )
  await create('wiki_disguised', '--label', 'io.skep.run=wiki_web', '--stop-grace-period', '1s')
  await create('wiki_slow', '--stop-grace-period', '24h', '--constraint', 'node.hostname==n1')
  const containers = async (): Promise<readonly string[]> => {
    const lists = [0, 1, 2].map((place) =>
      cluster.must(place, 'container', 'ls', '--format', '{{.Names}}'),
    )
    return (await Promise.all(lists)).join('\n').match(/^wiki_.*/gm) ?? []
  }
  await waitFor(
    { what: 'four containers', timeoutMs: 60_000 },
    async () => (await containers()).length === 4,
  )
  const started = await containers()
  await must(key, 'service', 'rm', 'wiki_slow')
  t.match(await cluster.cli(0, 'stack', 'diff', '--resolve-image', 'never', '-c', file, 'wiki'), {
    code: 0,
    stderr: 'agent service rm wiki_disguised wiki_web-run-',
  })

  const page = readFileSync(new URL('../../../docs/security.md', import.meta.url), 'utf8')
  const section = page.split(/^### /m).find((each) => each.startsWith('A leaked access key')) ?? ''
  const words: Readonly<Record<string, string>> = {
    ci: 'stolen',
    shop: 'wiki',
    'compose.yaml': file,
  }
  const [removeKey = [], removeStack = [], deployAgain = []] = parseSteps(section)
    .filter((step) => step.type === 'command')
    .map(({ text }) =>
      text
        .split(' ')
        .slice(1)
        .map((word) => words[word] ?? word),
    )
  t.match(await cluster.cli(0, ...removeKey), {
    code: 0,
    stdout: /^stolen\n$/,
    stderr:
      /service wiki_disguised\n.*stopping task \w+ of wiki_slow on node n1\n.*service wiki_web\n.*one-off job wiki_web-run-/,
  })
  const removal = cluster.must(0, ...removeStack)
  await waitFor(
    { what: 'one container', timeoutMs: 60_000 },
    async () => (await containers()).length === 1,
  )
  const { stdout: status } = await cluster.cli(0, 'status')
  const [kill = ''] = /container kill wiki_slow\S+/.exec(status) ?? []
  await cluster.must(0, ...kill.split(' '))
  await removal
  await cluster.must(0, ...deployAgain)
  t.strictSame(
    (await containers()).filter((name) => started.includes(name)),
    [],
  )
  t.equal(
    await cluster.must(0, 'stack', 'history', '--format', '{{.Author}}', 'wiki'),
    'local socket',
  )
  t.match(await cluster.cli(0, 'service', 'rollback', 'wiki_web'), { code: 1, stderr: 'previous' })
})

t.test('the secrets of keys and join tokens are not interchangeable', async (t) => {
  const token = await cluster.must(0, 'token', 'create', '--quiet', 'site')
  const result = await use(at(token.replace('SWMTKN', 'SKEPKEY'), 0), 'node', 'ls')
  t.match(result, { code: 1, stderr: 'does not know this access key' })
})

t.test('a locked manager cannot check keys, so the client uses another', async (t) => {
  await cluster.must(0, 'swarm', 'update', '--autolock=true')
  await waitFor({ what: 'a locked manager', timeoutMs: 60_000 }, async () => {
    await cluster.agent(1).restart()
    return (await cluster.cli(1, 'node', 'ls')).stderr.includes('unlock')
  })
  t.match(await use(at(admin, 1), 'node', 'ls'), { code: 1, stderr: 'locked manager' })
  t.match(await must(at(admin, 1, 0), 'service', 'ls'), 'shop_web')
})

t.test('without a leader, status and recover work with a key', async (t) => {
  await cluster.agent(2).kill()
  const key = at(admin, 2, 1, 0)
  let status = ''
  await waitFor(
    { what: 'report of the lost quorum', timeoutMs: 30_000, describe: () => status },
    async () => {
      const { stdout, stderr } = await use(at(reader, 0), 'status')
      status = stdout + stderr
      return stdout.includes('n3 is unreachable; n2 is locked')
    },
  )
  const backup = await cluster.cli(0, 'backup', join(cluster.lab.directory, 'state.backup'))
  t.match(backup, { code: 1, stderr: /"agent status".* locked/ })
  await must(key, 'recover', '--yes-the-others-are-gone')
  await must(at(admin, 0), 'network', 'rm', 'other')
  t.pass('the recovered cluster accepts a change')
})

t.test('ca --rotate lists the keys, and then they stop working', async (t) => {
  const awaitEnd = await follow('rotated', at(reader, 0))
  const rotation = await use(at(admin, 0), 'ca', '--rotate', '--detach')
  t.match(rotation, { code: 0, stderr: 'access keys: boss, ci, ci2, dashboard, laptop.' })
  t.match(await awaitEnd(), /key dashboard .*revoked/)
  t.match(await use(at(admin, 0), 'node', 'ls'), { code: 1, stderr: 'ca --rotate' })
  t.match(await must(at(await createKey('new', '--role', 'read'), 0), 'service', 'ls'), 'shop_web')
})

for (const release of selectReleases('5ce05ce3')) {
  t.test('a released manager is reported as too old', async (t) => {
    cluster.agent(2).wipe()
    await cluster.start(2, await releasedCommand(`${cluster.lab.directory}/released`, release))
    await cluster.must(2, 'swarm', 'init')
    const key = (await cluster.must(2, 'token', 'worker', '-q')).replace('SWMTKN', 'SKEPKEY')
    t.match(await use(key, 'node', 'ls'), { code: 1, stderr: 'too old for access keys' })
    await t.rejects(cluster.must(2, 'key', 'ls'), /too old to support access keys/)
  })
}
