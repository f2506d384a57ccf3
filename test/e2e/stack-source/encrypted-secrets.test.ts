// Tests encrypted secrets with the built agent and the real `age`: a deploy key and a followed stack
// deploy them, the web UI shows both, and a restored manager still decrypts them.

import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { createRepository } from '../../support/git-server.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { checkLegibility, openBrowserSession } from '../support/page.ts'

const timeoutMs = 120_000
const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host, { flags: ['--runtime', 'embedded'] })
await importImage(agent, webImage('1.0', 'web'))
await agent.mustCli('swarm', 'init')
const shopRecipient = await agent.mustCli('stack', 'recipient', 'shop')
const created = await agent.mustCli('key', 'create', 'ci', '--role', 'deploy', '--stack', 'shop')
const key = /SKEPKEY-\S+/.exec(created)?.[0] ?? ''

const compose = join(host.directory, 'shop.yml')
writeFileSync(
  compose,
  `version: "3.8"
services:
  web:
    image: web:1.0
    secrets: [password]
    deploy:
      labels: { skep.update: tag }
      update_config: { monitor: 100ms }
secrets:
  password:
    file: ./password.age
    labels: { skep.encrypted: age }
`,
)
const file = join(host.directory, 'password.age')

function encrypt(password: string, recipient: string): void {
  writeFileSync(file, execFileSync('age', ['-r', recipient], { input: password }))
}

const withKey = (...args: readonly string[]) =>
  host.run(['env', `AGENT_KEY=${key}`, ...agentCommand(), ...args], timeoutMs)
const deploy = () =>
  withKey('stack', 'deploy', '--detach=false', '--resolve-image=never', '-c', compose, 'shop')

t.test('a container reads the plaintext of a file that a deploy key has sent', async (t) => {
  t.match(await withKey('stack', 'recipient', 'shop'), { code: 0, stdout: shopRecipient })
  encrypt('hunter2', shopRecipient)
  t.match(await deploy(), { code: 0 })
  t.equal(await agent.mustCli('exec', 'shop_web.1', 'cat', '/run/secrets/password'), 'hunter2')
  t.notMatch(agent.log(), 'hunter2')
})

t.test("a deploy key can neither use another stack's key nor rotate the keys", async (t) => {
  encrypt('other', await agent.mustCli('stack', 'recipient', 'blog'))
  t.match(await deploy(), { code: 1, stderr: 'encrypted for other recipients' })
  const labels = ['-l', 'skep.encrypted=age', '-l', 'com.docker.stack.namespace=blog']
  t.match(await withKey('secret', 'create', ...labels, 'shop_stolen', file), {
    code: 1,
    stderr: 'cannot use the age recipient of another stack',
  })
  t.match(await withKey('stack', 'recipient', '--rotate', '--force', 'shop'), { code: 1 })
  t.equal(await agent.mustCli('stack', 'recipient', 'shop'), shopRecipient)
})

t.test('a followed stack deploys the same Compose file with its own key', async (t) => {
  const directory = join(host.directory, 'git')
  const recipient = await agent.mustCli('stack', 'recipient', 'blog')
  createRepository(directory, 'sites').commit({
    'compose.yml': readFileSync(compose),
    'password.age': execFileSync('age', ['-r', recipient], { input: 'swordfish' }),
  })
  const program = join(import.meta.dirname, '../../support/programs/git-server.program.ts')
  // The server ends with the lab.
  const server = host.start('git', [process.execPath, program, directory, '3000'])
  await waitFor({ what: 'git server', timeoutMs }, () => server.log().match('listening')?.[0])
  const url = 'http://127.0.0.1:3000/sites'
  await agent.mustCli('stack', 'follow', '--yes', '-c', 'compose.yml', 'blog', url)
  const read = await waitFor({ what: 'task of blog_web', timeoutMs }, async () => {
    const { code, stdout } = await agent.cli('exec', 'blog_web.1', 'cat', '/run/secrets/password')
    return code === 0 ? stdout : undefined
  })
  t.equal(read, 'swordfish')
})

t.test('the web UI shows the keys, the audit trail, and followed stacks and images', async (t) => {
  await agent.mustCli('key', 'create', 'dashboard', '--role', 'read', '--expires', '90d')
  const desk = await openBrowserSession(agentCommand())
  t.teardown(desk.close)
  const { tab } = await desk.open(agent.url)
  await tab.awaitText(/shop_web/, 'main')
  await tab.go(
    '#/access',
    /ci deploy for shop Never dashboard read \d{4}-.*created key dashboard.*created service shop_web: image web:1\.0 by key ci/,
  )
  t.same(await checkLegibility(tab, 'access'), [])
  await tab.go('#/stacks', /blog Follows http:\/\/127\.0\.0\.1:3000\/sites main.*shop_web/)
  t.same(await checkLegibility(tab, 'followed-stacks'), [])
  await tab.go('#/service/shop_web', /Automatic updates Follows its tag/)
  t.same(tab.errors, [])
})

t.test('a container reads the value of its site, out of 100, and follows a change', async (t) => {
  const [path, node] = [join(host.directory, 'sites.yml'), host.name]
  const write = (site: string, value: string): void =>
    writeFileSync(
      join(host.directory, `${site}.age`),
      execFileSync('age', ['-r', shopRecipient], { input: value }),
    )
  const sites = Array.from({ length: 100 }, (_, at) => `s${at}`)
  for (const site of sites) write(site, `${site}-1`)
  const web = {
    image: 'web:1.0',
    labels: { 'skep.node-secret': 'api_key=site' },
    stop_grace_period: '1s',
    deploy: { update_config: { monitor: '100ms' } },
  }
  const labels = { 'skep.encrypted': 'age' }
  const secrets = sites.map((site) => [`api_key.${site}`, { file: `./${site}.age`, labels }])
  writeFileSync(
    path,
    JSON.stringify({ services: { pos: web }, secrets: Object.fromEntries(secrets) }),
  )
  const deploySites = () =>
    withKey('stack', 'deploy', '--detach=false', '--resolve-image=never', '-c', path, 'shop')
  const read = async () =>
    (await agent.cli('exec', 'shop_pos.1', 'grep', '-r', '', '/run/secrets/')).stdout.trim()
  await agent.mustCli('node', 'update', '--label-add', 'site=s7', node)
  t.match(await deploySites(), { code: 0 })
  t.equal(await read(), '/run/secrets/api_key:s7-1')
  write('s7', 's7-2')
  t.match(await deploySites(), { code: 0 })
  await waitFor({ what: 'new value', timeoutMs }, async () => (await read()).match(':s7-2')?.[0])
  await agent.mustCli('service', 'rm', 'shop_pos')
})

t.test('a restored manager has the keys of its backup', async (t) => {
  const [backup, keyFile] = [join(host.directory, 'backup'), join(host.directory, 'backup.key')]
  writeFileSync(keyFile, /SWMKEY-1-\S+/.exec(await agent.mustCli('backup', backup))?.[0] ?? '')
  await agent.mustCli('stack', 'recipient', '--rotate', '--force', 'shop')
  encrypt('hunter2', shopRecipient)
  t.match(await deploy(), { code: 1, stderr: 'encrypted for other recipients' })
  // A second import would have another ID, which the diff would report.
  const archive = join(host.directory, 'web.tar')
  await agent.mustCli('image', 'save', '--output', archive, 'web:1.0')
  await agent.kill()
  agent.wipe()
  await agent.start()
  await agent.mustCli('image', 'load', '--input', archive)
  await agent.mustCli('restore', '--key-file', keyFile, backup)
  const ended = await withKey('stack', 'diff', '--exit-code', '-c', compose, 'shop')
  t.equal(ended.code, 0, ended.stdout + ended.stderr)
})
